import { ActionIcon, Group, Select, Stack, Text } from '@mantine/core';
import { Plus, X } from 'lucide-react';
import { useState, type ReactNode } from 'react';
import { ActionButton } from '@/components/actions';
import { Badge } from '@/components/Badge';
import { Notice } from '@/components/states';
import { plural } from '@/lib/format';
import type { AllowedNodes, NodeType } from '../nodes/kinds';
import { CAPACITY_TYPE, GPU_MODEL, ZONE } from '../nodes/model';
import { appendItem, readList, readSetting, type Path } from '../templates/templatedYaml';
import classes from './definition.module.css';
import * as edits from './edits';
import { Flag, readFlag, Setting, TextsField, type Values } from './fields';
import { useNodeChoices } from './useChoices';

const INSTANCE_TYPE = 'node.kubernetes.io/instance-type';
/** The properties of node types that have a field. */
const SELECTORS = new Map([
  [GPU_MODEL, 'GPU models'],
  [INSTANCE_TYPE, 'Instance types'],
  [CAPACITY_TYPE, 'Capacity types'],
  [ZONE, 'Zones'],
]);
const EFFECTS = ['NoSchedule', 'PreferNoSchedule', 'NoExecute'];
const LOCKED = 'A condition or an expression is in the way. Edit this in the vcluster.yaml.';

function propertyOf({ metadata, spec }: NodeType, property: string): string | undefined {
  const defaults: Record<string, string> = {
    [INSTANCE_TYPE]: metadata.name.slice(metadata.name.indexOf('.') + 1),
    [CAPACITY_TYPE]: 'on-demand',
  };
  return spec?.properties?.[property] ?? defaults[property];
}

/** A button that makes an edit, or says why that is not possible. */
function EditButton(props: { values: Values; edited: string | undefined; adds?: boolean; children: ReactNode }) {
  const { values, edited, adds, children } = props;
  return (
    <ActionButton
      variant="default"
      icon={adds ? Plus : undefined}
      disabledReason={edited === undefined && LOCKED}
      onClick={() => edited !== undefined && values.onChange(edited)}
    >
      {children}
    </ActionButton>
  );
}

/** The node pools. There can be many, so the form shows one at a time. */
export function PoolFields({ values, project }: { values: Values; project?: string }) {
  const { source } = values;
  const choices = useNodeChoices(project);
  const [chosen, setChosen] = useState('');

  const pools = edits.poolPaths(source);
  const names = pools.map((pool) => readSetting(source, [...pool, 'name']).text);
  const pool = pools.find((path) => path.join() === chosen) ?? pools[0];
  const { locked } = readList(source, edits.AUTO_NODES);

  const add = (edited: string) => {
    const isNew = (path: Path) => !names.includes(readSetting(edited, [...path, 'name']).text);
    setChosen(edits.poolPaths(edited).find(isNew)?.join() ?? '');
    values.onChange(edited);
  };

  return (
    <Stack gap="sm">
      <Flag
        values={values}
        label="Private nodes"
        description="Machines of its own, from pools or joined by hand."
        path={edits.PRIVATE_NODES}
      />
      {locked && <Notice tone="neutral">The pools cannot be shown. {locked}</Notice>}
      {pool && readFlag(source, edits.PRIVATE_NODES) === false && (
        <Notice tone="warning">Pools have no effect without private nodes.</Notice>
      )}
      {pool && (
        <div className={classes.pool} role="group" aria-label="Pool">
          <Group gap={8}>
            <Select
              flex="1 1 120px"
              aria-label="Pool to edit"
              data={pools.map((path, index) => ({ value: path.join(), label: names[index] || `Pool ${index + 1}` }))}
              value={pool.join()}
              onChange={(next) => setChosen(next ?? '')}
            />
            <Badge>{pool.at(-2) === 'static' ? 'Static' : 'Dynamic'}</Badge>
            <EditButton values={values} edited={edits.removePool(source, pool)}>
              Remove pool
            </EditButton>
          </Group>
          <Pool key={pool.join()} values={values} pool={pool} choices={choices} />
        </div>
      )}
      {!locked && <AddPool values={{ source, onChange: add }} types={choices.nodeTypes ?? []} />}
    </Stack>
  );
}

const providersOf = (types: NodeType[]) =>
  [...new Set(types.flatMap(({ spec }) => spec?.providerRef ?? []))].toSorted();

function AddPool({ values, types }: { values: Values; types: NodeType[] }) {
  const providers = providersOf(types);
  const [chosen, setChosen] = useState<string | null>(null);
  const provider = chosen ?? providers[0] ?? '';
  return (
    <Stack gap={6}>
      <Group gap={8}>
        {providers.length > 1 && (
          <Select w={130} aria-label="Provider of a new pool" data={providers} value={provider} onChange={setChosen} />
        )}
        {edits.POOL_TYPES.map((type) => (
          <EditButton key={type} values={values} edited={edits.addPool(values.source, provider, type)} adds>
            Add {type} pool
          </EditButton>
        ))}
      </Group>
      <Text size="xs" c="dimmed">
        A dynamic pool adds nodes for pods that wait, and releases empty ones. A static pool keeps a fixed number.
      </Text>
    </Stack>
  );
}

function Pool({ values, pool, choices }: { values: Values; pool: Path; choices: AllowedNodes }) {
  const { source } = values;
  const providerPath = [...pool.slice(0, -2), 'provider'];
  const { nodeTypes = [], nodeProfiles = [] } = choices;
  const types = nodeTypes.filter(({ spec }) => spec?.providerRef === readSetting(source, providerPath).text);
  const others = edits.otherRequirements(source, pool, [...SELECTORS.keys()]);

  const at = (...keys: string[]) => ({ values, path: [...pool, ...keys] });
  const limit = (label: string, name: string) => (
    <Setting {...at('limits', name)} label={label} placeholder="No limit" numeric />
  );

  return (
    <div className={classes.fields}>
      <Setting {...at('name')} label="Pool name" required />
      <Setting values={values} path={providerPath} label="Provider" suggestions={providersOf(nodeTypes)} required />
      {[...SELECTORS].map(([property, label]) => (
        <TextsField
          key={property}
          {...{ values, label }}
          placeholder="Any"
          suggestions={types.flatMap((type) => propertyOf(type, property) ?? []).toSorted()}
          current={edits.readAllowed(source, pool, property)}
          write={(texts) => edits.writeAllowed(source, pool, property, texts)}
        />
      ))}
      {others > 0 && (
        <Text size="xs" c="dimmed" className={classes.wide}>
          The vcluster.yaml has {plural(others, 'further requirement')} on the node types.
        </Text>
      )}
      {pool.at(-2) === 'static' ? (
        <Setting {...at('quantity')} label="Number of nodes" numeric required />
      ) : (
        <>
          {limit('Node limit', 'nodes')}
          {limit('NVIDIA GPU limit', 'nvidia.com/gpu')}
          {limit('CPU limit', 'cpu')}
          {limit('Memory limit', 'memory')}
          <Setting
            {...at('disruption', 'consolidateAfter')}
            label="Release empty nodes after"
            placeholder="30s"
            suggestions={['5m', '30m', '2h', 'Never']}
          />
        </>
      )}
      <Setting
        {...at('profile')}
        label="Node profile"
        placeholder="Project default"
        suggestions={nodeProfiles.map(({ metadata }) => metadata.name)}
      />
      <Setting {...at('expireAfter')} label="Replace nodes after" placeholder="Never" suggestions={['168h', '720h']} />
      <Taints values={values} path={[...pool, 'taints']} />
    </div>
  );
}

function Taints({ values, path }: { values: Values; path: Path }) {
  const taints = edits.itemPaths(values.source, path);
  const added = { key: taints.length === 0 ? 'nvidia.com/gpu' : '', effect: 'NoSchedule' };

  return (
    <Stack gap={8} className={classes.wide} align="start">
      {taints.map((taint, index) => {
        const without = edits.removeAt(values.source, taint);
        return (
          <div key={index} className={classes.taint} role="group" aria-label={`Taint ${index + 1}`}>
            <Setting values={values} path={[...taint, 'key']} label="Taint key" required />
            <Setting values={values} path={[...taint, 'value']} label="Value" />
            <Setting values={values} path={[...taint, 'effect']} label="Effect" suggestions={EFFECTS} />
            <ActionIcon
              size={32}
              aria-label="Remove taint"
              disabled={without === undefined}
              onClick={() => without !== undefined && values.onChange(without)}
            >
              <X size={14} />
            </ActionIcon>
          </div>
        );
      })}
      <EditButton values={values} edited={appendItem(values.source, path, added)} adds>
        Add taint
      </EditButton>
    </Stack>
  );
}
