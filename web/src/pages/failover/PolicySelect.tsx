import { Select } from '@mantine/core';
import { useList } from '@/api/live';
import type { KubeObject } from '@/api/resources';
import type { Editor } from '@/components/editor/useEditor';
import { PLACEMENT_POLICIES } from './kinds';

/** The field for the placement policy of a project or a tenant cluster. */
export function PolicySelect<T extends KubeObject>({
  editor,
  description,
}: {
  editor: Editor<T>;
  description: string;
}) {
  const { items, error: listError } = useList(PLACEMENT_POLICIES);
  const { value, error, onChange } = editor.text('spec.placementPolicy');
  const names = new Set([...items.map(({ metadata }) => metadata.name), value].filter(Boolean));
  return (
    <Select
      label="Placement policy"
      description={description}
      placeholder="None"
      nothingFoundMessage="An administrator can create policies under Failover."
      clearable
      clearButtonProps={{ 'aria-label': 'Remove the placement policy' }}
      data={[...names].toSorted()}
      value={value || null}
      error={error ?? listError?.message}
      onChange={(name) => onChange(name)}
    />
  );
}
