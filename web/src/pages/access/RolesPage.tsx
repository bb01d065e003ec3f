import { useMemo } from 'react';
import { useList } from '@/api/live';
import { objectKey, ROLES, type Role } from '@/api/resources';
import { Badge } from '@/components/Badge';
import { FormDrawer } from '@/components/editor/ObjectForm';
import { useEditor } from '@/components/editor/useEditor';
import { Page } from '@/components/Page';
import { DataTable, type Column } from '@/components/table/DataTable';
import { useGo } from '@/lib/navigation';
import { paths } from '@/lib/paths';
import { ageColumn, CreateButton, useCreating } from './parts';
import { RoleMenuItems } from './roles/actions';
import { BUILT_IN_ROLES, ROLE_TYPES, roleType } from './roles/model';
import { newRule, RoleFields } from './roles/RoleFields';

const COLUMNS: Column<Role>[] = [
  { id: 'name', header: 'Name', width: 250, value: (role) => role.metadata.name },
  { id: 'description', header: 'Description', value: ({ spec }) => spec?.description || spec?.displayName },
  {
    id: 'type',
    header: 'Type',
    width: 120,
    facet: true,
    value: roleType,
    cell: (role) => <Badge hint={ROLE_TYPES[roleType(role)]}>{roleType(role)}</Badge>,
  },
  {
    id: 'source',
    header: 'Source',
    width: 90,
    facet: true,
    value: (role) => (role.metadata.uid ? 'Custom' : 'Built-in'),
  },
  ageColumn(),
];

export default function RolesPage() {
  const [creating, closeDrawer] = useCreating();
  const list = useList(ROLES);
  const items = useMemo(() => [...BUILT_IN_ROLES, ...list.items], [list.items]);
  return (
    <Page
      title="Roles"
      description="Sets of permissions for the installation, for a project, or inside clusters."
      actions={<CreateButton resource={ROLES}>Create role</CreateButton>}
    >
      <DataTable
        label="Roles"
        list={{ ...list, items }}
        columns={COLUMNS}
        defaultSort="name"
        rowKey={objectKey}
        rowLink={(role) => paths.role(role.metadata.name)}
        rowMenu={(role) => <RoleMenuItems role={role} />}
        empty={null}
      />
      {creating && <CreateRoleDrawer onClose={closeDrawer} />}
    </Page>
  );
}

function CreateRoleDrawer({ onClose }: { onClose: () => void }) {
  const go = useGo();
  const editor = useEditor<Role>(ROLES, {
    metadata: { name: '' },
    spec: { management: true, clusterRoleTemplate: { rules: [newRule('Management')] } },
  });
  return (
    <FormDrawer
      title="Create a role"
      editor={editor}
      onClose={onClose}
      onSaved={(role) => go(paths.role(role.metadata.name), { replace: true })}
    >
      <RoleFields editor={editor} />
    </FormDrawer>
  );
}
