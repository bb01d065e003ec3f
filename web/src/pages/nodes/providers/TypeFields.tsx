import { Button, Group, Select, Stack, TextInput, Title } from '@mantine/core';
import { Plus } from 'lucide-react';
import { useState } from 'react';
import type { Editor } from '@/components/editor/useEditor';
import { CostField, CountField, MapField, type Path } from '../fields';
import type { NodeProvider } from '../kinds';
import { CAPACITY_TYPE, GPU_COUNT, GPU_MODEL, GPU_RESOURCES, ZONE } from '../model';
import { declaredTypes, newType, type ProviderKind } from './provider';

const RESOURCES = ['cpu', 'memory', ...GPU_RESOURCES, 'ephemeral-storage', 'pods'];
export const PROPERTIES = [GPU_MODEL, CAPACITY_TYPE, ZONE, 'topology.kubernetes.io/region', 'nvidia.com/gpu.clique'];

interface Props {
  editor: Editor<NodeProvider>;
  kind: ProviderKind;
}

/** The node types of a provider. It can have hundreds, so the form shows one at a time. */
export function TypeFields({ editor, kind }: Props) {
  const types = declaredTypes(editor.draft);
  const [chosen, setChosen] = useState(0);
  const index = Math.min(chosen, types.length - 1);
  const path = ['spec', kind, 'nodeTypes'];

  const add = () => {
    editor.set([...path, types.length], newType(types));
    setChosen(types.length);
  };

  return (
    <Stack gap="sm" mt={8} role="group" aria-label="Node types">
      <Title order={2}>Node types</Title>
      <Group gap={8} wrap="nowrap">
        {index >= 0 && (
          <>
            <Select
              flex={1}
              aria-label="Node type to edit"
              data={types.map(({ name }, position) => ({ value: String(position), label: String(name ?? 'Unnamed') }))}
              value={String(index)}
              onChange={(position) => setChosen(Number(position))}
            />
            <Button variant="default" flex="none" onClick={() => editor.set([...path, index], undefined)}>
              Remove type
            </Button>
          </>
        )}
        <Button variant="default" flex="none" leftSection={<Plus size={14} />} onClick={add}>
          Add type
        </Button>
      </Group>
      {index >= 0 && <OneType key={index} editor={editor} kind={kind} path={[...path, index]} />}
    </Stack>
  );
}

function OneType({ editor, kind, path }: Props & { path: Path }) {
  const field = (...keys: string[]) => ({ editor, path: [...path, ...keys] });
  return (
    <>
      <Group grow align="start">
        <TextInput label="Type name" required {...editor.text([...path, 'name'])} />
        <TextInput label="Type display name" {...editor.text([...path, 'displayName'])} />
      </Group>
      <Group grow align="start">
        <CostField
          {...field('cost')}
          label="Cost per hour"
          placeholder="From its resources"
          description="The YAML has thousandths."
        />
        <CountField
          {...field('maxCapacity')}
          label="Machine limit"
          placeholder="No limit"
          description="Reservations need a limit."
        />
      </Group>
      <MapField {...field('resources')} label="Resources" noun="resource" suggestions={RESOURCES} amounts />
      <MapField
        {...field('properties')}
        label="Properties"
        description={`Nodes get them as labels. Quotas count GPUs by ${GPU_MODEL}.`}
        noun="property"
        suggestions={[...PROPERTIES, GPU_COUNT]}
      />
      <MapField
        {...field('overhead', 'kubeReserved')}
        label="Overhead"
        description="Resources that pods cannot use."
        noun="resource"
        suggestions={['cpu', 'memory']}
        amounts
      />
      {kind === 'metal3' && (
        <MapField
          {...field('bareMetalHosts', 'selector', 'matchLabels')}
          label="Host selector"
          description="Labels of the BareMetalHosts of this type."
          noun="label"
        />
      )}
    </>
  );
}
