import { Select } from '@mantine/core';
import type { KubeObject } from '@/api/resources';
import type { Editor } from '@/components/editor/useEditor';
import { getIn } from '@/lib/json';
import { STANDBY_DESCRIPTION } from './standby';

const FIELD = 'spec.standby';

/** The field for the standby of a tenant cluster or a policy. `inherited` is the label for leaving it unset. */
export function StandbySelect<T extends KubeObject>({ editor, inherited }: { editor: Editor<T>; inherited: string }) {
  return (
    <Select
      label="Standby"
      description={STANDBY_DESCRIPTION}
      data={[
        { value: 'unset', label: inherited },
        { value: 'true', label: 'On' },
        { value: 'false', label: 'Off' },
      ]}
      allowDeselect={false}
      value={String(getIn(editor.draft, FIELD) ?? 'unset')}
      error={editor.errorAt(FIELD)}
      onChange={(value) => editor.set(FIELD, value === 'unset' ? undefined : value === 'true')}
    />
  );
}
