import { TagsInput, TextInput } from '@mantine/core';
import { useList } from '@/api/live';
import { USERS, type Team } from '@/api/resources';
import { useCan } from '@/api/session';
import type { Editor } from '@/components/editor/useEditor';
import { RolesField } from '../roles/RolesField';

/** Most suggestions that a list shows. Typing finds the others. */
const MAX_OPTIONS = 50;

export function TeamFields({ editor }: { editor: Editor<Team> }) {
  const users = useList(USERS, { enabled: useCan({ verb: 'list', resource: USERS }).allowed }).items;
  const groups = new Set(users.flatMap(({ spec }) => [...(spec?.groups ?? []), ...(spec?.ssoGroups ?? [])]));
  return (
    <>
      {editor.isNew && <TextInput label="Name" required data-autofocus {...editor.text('metadata.name')} />}
      <TextInput label="Display name" {...editor.text('spec.displayName')} />
      <TextInput label="Description" {...editor.text('spec.description')} />
      <TagsInput
        label="Users"
        limit={MAX_OPTIONS}
        data={users.map(({ metadata }) => metadata.name).sort()}
        {...editor.list('spec.users')}
      />
      <TagsInput
        label="Groups"
        description="Everyone in these groups is a member. Groups from an identity provider have its prefix, as in corp:eng."
        limit={MAX_OPTIONS}
        data={[...groups].sort()}
        {...editor.list('spec.groups')}
      />
      <RolesField editor={editor} />
    </>
  );
}
