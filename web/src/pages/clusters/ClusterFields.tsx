import { Select, Switch, Textarea, TextInput } from '@mantine/core';
import { useList } from '@/api/live';
import { REGIONS, type Cluster } from '@/api/resources';
import type { Editor } from '@/components/editor/useEditor';
import { regionOf } from './cluster';

/** The fields of a new or an existing connected cluster. */
export function ClusterFields({ editor }: { editor: Editor<Cluster> }) {
  const regions = useList(REGIONS).items.map(({ metadata }) => metadata.name);
  const current = regionOf(editor.draft);
  if (typeof current === 'string' && !regions.includes(current)) regions.push(current);

  const region = editor.text('spec.region');
  return (
    <>
      {editor.isNew && (
        <TextInput
          label="Name"
          description="Lower-case letters, digits and hyphens. It cannot be changed."
          required
          data-autofocus
          {...editor.text('metadata.name')}
        />
      )}
      <Select
        label="Region"
        description="Its servers coordinate the tenant clusters that run here."
        placeholder="No region"
        allowDeselect
        data={regions}
        {...region}
        value={region.value || null}
      />
      <TextInput label="Display name" {...editor.text('spec.displayName')} />
      <Textarea label="Description" rows={2} {...editor.text('spec.description')} />
      <Switch
        label="Cordoned"
        description="No new tenant clusters are placed here. Existing ones keep running."
        {...editor.flag('spec.unusable')}
      />
    </>
  );
}
