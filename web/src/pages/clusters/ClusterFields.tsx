import { Autocomplete, Switch, Textarea, TextInput } from '@mantine/core';
import { useList } from '@/api/live';
import { REGIONS, type Cluster } from '@/api/resources';
import type { Editor } from '@/components/editor/useEditor';
import { REGION_ANNOTATION } from './cluster';

/** The fields of a new or an existing connected cluster. */
export function ClusterFields({ editor }: { editor: Editor<Cluster> }) {
  const regions = useList(REGIONS).items.map(({ metadata }) => metadata.name);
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
      <Autocomplete
        label="Region"
        description="An existing region, or the name of a new one."
        data={regions}
        {...editor.text(['metadata', 'annotations', REGION_ANNOTATION])}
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
