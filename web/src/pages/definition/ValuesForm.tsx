/** The parts of the form for a `vcluster.yaml` that templates and tenant clusters share. */

import { Accordion, Stack, Text } from '@mantine/core';
import { useState } from 'react';
import { plural } from '@/lib/format';
import { useSearchParams } from '@/lib/navigation';
import { kubernetesChoices } from '../create-tenant/draft';
import { readSetting } from '../templates/templatedYaml';
import { describeSchedule } from '../tenant/sleep';
import { useEndOfLife } from '../versions/catalog';
import classes from './definition.module.css';
import { poolPaths, PRIVATE_NODES, readTexts, writeTexts } from './edits';
import { Flag, readFlag, scheduleSuggestions, Setting, Suggest, TextsField, type Values } from './fields';
import { PoolFields } from './PoolFields';
import { useClusters } from './useChoices';

interface Props {
  values: Values;
  /** The project whose choices are offered. A template has none. */
  project?: string;
}

const FLANNEL = ['deploy', 'cni', 'flannel', 'enabled'];
const METALLB = ['deploy', 'metallb', 'enabled'];
const ADDRESSES = ['deploy', 'metallb', 'ipAddressPool', 'addresses'];
const SNAPSHOTS = ['snapshots', 'auto'];

/** Returns the add-ons, with the defaults of docs/guides/add-ons.md. */
function addOns(source: string) {
  const deploy = (name: string) => ['deploy', name, 'enabled'];
  return [
    { label: 'Services', description: 'kube-proxy', path: deploy('kubeProxy'), fallback: true },
    { label: 'Pod network', description: 'Flannel', path: FLANNEL, fallback: true },
    {
      label: 'Network policies',
      description: 'kube-router, experimental',
      path: deploy('networkPolicy'),
      fallback: readFlag(source, FLANNEL, true) ?? true,
    },
    { label: 'DNS', description: 'CoreDNS', path: ['controlPlane', 'coredns', 'enabled'], fallback: true },
    { label: 'Volumes', description: 'Directories on a node', path: deploy('localPathProvisioner'), fallback: true },
    { label: 'Resource metrics', description: 'metrics-server', path: deploy('metricsServer'), fallback: false },
    { label: 'Load balancers', description: 'MetalLB', path: METALLB, fallback: false },
  ];
}

const reveal = (element: HTMLElement | null) => element?.scrollIntoView({ block: 'start' });

/** Sections for node pools, add-ons and the snapshot schedule. The URL parameter `open` names one that starts open. */
export function ValuesSections({ values, project }: Props) {
  const { source } = values;
  const [params] = useSearchParams();
  const [open, setOpen] = useState(params.open ? [params.open] : []);

  const pools = poolPaths(source).length;
  const enabled = addOns(source).filter(({ path, fallback }) => readFlag(source, path, fallback) !== false).length;
  const schedule = readSetting(source, [...SNAPSHOTS, 'schedule']).text ?? 'See vcluster.yaml';
  const hasNodes = readFlag(source, PRIVATE_NODES) !== false;
  const sections = [
    { id: 'pools', title: 'Node pools', summary: pools > 0 ? plural(pools, 'pool') : 'None', Fields: PoolFields },
    {
      id: 'add-ons',
      title: 'Add-ons',
      summary: hasNodes ? `${enabled} enabled` : 'Need private nodes',
      Fields: AddOnFields,
    },
    {
      id: 'snapshots',
      title: 'Snapshot schedule',
      summary: describeSchedule(schedule) ?? (schedule || 'None'),
      Fields: ScheduleFields,
    },
  ];

  return (
    <Accordion multiple value={open} onChange={setOpen} transitionDuration={0} className={classes.sections}>
      {sections.map(({ id, title, summary, Fields }) => (
        <Accordion.Item key={id} value={id} ref={id === params.open ? reveal : undefined}>
          <Accordion.Control>
            <Text span fw={600}>
              {title}
            </Text>{' '}
            <Text span c="dimmed" ml={6}>
              {summary.slice(0, 60)}
            </Text>
          </Accordion.Control>
          <Accordion.Panel>{open.includes(id) && <Fields values={values} project={project} />}</Accordion.Panel>
        </Accordion.Item>
      ))}
    </Accordion>
  );
}

function AddOnFields({ values }: Props) {
  const { source } = values;
  return (
    <Stack gap="sm">
      <Text size="xs" c="dimmed">
        These are installed once there is a real private node. They never run on simulated or shared nodes.
      </Text>
      <div className={classes.fields}>
        {addOns(source).map((addOn) => (
          <Flag key={addOn.label} values={values} {...addOn} />
        ))}
      </div>
      {readFlag(source, METALLB) !== false && (
        <TextsField
          values={values}
          label="Addresses of load balancers"
          placeholder="192.0.2.0/28 or FIRST-LAST"
          description="Unused addresses in the network of the nodes. Each tenant cluster needs its own."
          current={readTexts(source, ADDRESSES)}
          write={(texts) => writeTexts(source, ADDRESSES, texts)}
        />
      )}
    </Stack>
  );
}

function ScheduleFields({ values }: Props) {
  const at = (...keys: string[]) => ({ values, path: [...SNAPSHOTS, ...keys] });
  const { data, renderOption } = scheduleSuggestions('0 3 * * *', '0 3 * * 1-5', '0 3 * * 0');
  return (
    <div className={classes.fields}>
      <Setting
        {...at('schedule')}
        label="Schedule"
        placeholder="None"
        description="A cron expression."
        suggestions={data}
        renderOption={renderOption}
      />
      <Setting
        {...at('timezone')}
        label="Time zone"
        placeholder="UTC"
        suggestions={Intl.supportedValuesOf('timeZone')}
      />
      <Setting {...at('retention', 'period')} label="Days to keep" placeholder="30" numeric />
      <Setting {...at('retention', 'maxSnapshots')} label="Snapshots to keep" placeholder="30" numeric />
    </div>
  );
}

/** The Kubernetes version in a `vcluster.yaml`. It offers those of the connected clusters, or of one `host`. */
export function KubernetesSetting({ values, project, host }: Props & { host?: string }) {
  const hasEnded = useEndOfLife();
  return (
    <Setting
      values={values}
      label="Kubernetes version"
      path={['controlPlane', 'distro', 'k8s', 'version']}
      placeholder={host ? 'Not set here' : 'Default of the host'}
      suggestions={kubernetesChoices(useClusters(project), host ? `cluster:${host}` : '')}
      renderOption={({ option: { value } }) => (hasEnded(value) ? `${value} (end of life)` : value)}
    />
  );
}

interface ChartProps {
  project?: string;
  value: string;
  error?: string;
  placeholder?: string;
  description?: string;
  disabled?: boolean;
  onChange: (version: string) => void;
}

/** The version of the vCluster chart. Only agents can reach the repository, so it offers just their defaults. */
export function ChartVersionField({ project, onChange, ...input }: ChartProps) {
  const defaults = useClusters(project).flatMap(({ status }) => status?.defaultChartVersion || []);
  return (
    <Suggest
      label="vCluster version"
      placeholder="Default of the host"
      description="Only for the helm runtime."
      {...input}
      data={defaults.toSorted((a, b) => b.localeCompare(a, 'en', { numeric: true }))}
      onChange={(version) => onChange(version.trim())}
    />
  );
}
