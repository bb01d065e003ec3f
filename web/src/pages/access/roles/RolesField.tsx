import { TagsInput } from '@mantine/core';
import { useList } from '@/api/live';
import { ROLES, type Team, type User } from '@/api/resources';
import { useCan } from '@/api/session';
import type { Editor } from '@/components/editor/useEditor';
import { ADMIN_ROLE, roleNames } from './model';

/** The management roles of a user or team. A name can be typed, because `bind` does not imply `list`. */
export function RolesField<T extends User | Team>({ editor }: { editor: Editor<T> }) {
  const roles = useList(ROLES, { enabled: useCan({ verb: 'list', resource: ROLES }).allowed }).items;
  const names = roles.filter(({ spec }) => spec?.management).map(({ metadata }) => metadata.name);
  return (
    <TagsInput
      label="Management roles"
      description="They apply to the whole installation. For access to one project, add a member to the project."
      data={[...new Set([ADMIN_ROLE, ...names.sort()])]}
      value={roleNames(editor.draft)}
      error={editor.errorAt('spec.clusterRoles')}
      onChange={(values) =>
        editor.set('spec.clusterRoles', values.length > 0 ? values.map((name) => ({ name })) : undefined)
      }
    />
  );
}
