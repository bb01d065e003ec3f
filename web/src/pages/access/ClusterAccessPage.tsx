import { TagsInput, TextInput } from '@mantine/core';
import { DoorOpen } from 'lucide-react';
import { useList } from '@/api/live';
import { CLUSTER_ACCESSES, CLUSTERS, ROLES, TEAMS, USERS, type ClusterAccess } from '@/api/resources';
import { useCan } from '@/api/session';
import { FormDrawer } from '@/components/editor/ObjectForm';
import { useEditor } from '@/components/editor/useEditor';
import { ObjectListPage } from '@/components/ObjectListPage';
import { EmptyState } from '@/components/states';
import type { Column } from '@/components/table/DataTable';
import { useNames } from '../projects/PolicyFields';
import { GRANT_PATH, grantOf, withGrant, type ClusterGrant } from './clusterAccess';
import { ageColumn } from './parts';

/** Roles that every Kubernetes cluster has. */
const KUBERNETES_ROLES = ['view', 'edit', 'admin', 'cluster-admin'];
/** Most suggestions that a list shows. Typing finds the others. */
const MAX_OPTIONS = 50;

const BLANK = withGrant({ metadata: { name: '' } }, { clusterRoles: ['view'] });

function formatNames(names: string[] = []): string {
  return names.includes('*') ? 'All' : names.join(', ');
}

const COLUMNS: Column<ClusterAccess>[] = [
  { id: 'name', header: 'Name', width: 190, value: ({ metadata }) => metadata.name },
  { id: 'clusters', header: 'Clusters', value: ({ spec }) => formatNames(spec?.clusters) },
  { id: 'users', header: 'Users', value: (access) => formatNames(grantOf(access).users) },
  { id: 'teams', header: 'Teams', value: (access) => grantOf(access).teams.join(', ') },
  { id: 'roles', header: 'Roles', value: (access) => grantOf(access).clusterRoles.join(', ') },
  ageColumn(),
];

export default function ClusterAccessPage() {
  return (
    <ObjectListPage
      title="Cluster access"
      description="Roles of users and teams in connected clusters themselves, as opposed to their tenant clusters."
      noun="cluster access"
      resource={CLUSTER_ACCESSES}
      blank={BLANK}
      columns={COLUMNS}
      deletion="Its users and teams lose these roles in the connected clusters."
      form={(access, onClose) => <ClusterAccessForm access={access} onClose={onClose} />}
      empty={
        <EmptyState icon={DoorOpen} title="No cluster access yet">
          Create one to let users other than administrators and a cluster's owner use its Kubernetes API.
        </EmptyState>
      }
    />
  );
}

function ClusterAccessForm({ access, onClose }: { access: ClusterAccess; onClose: () => void }) {
  const editor = useEditor(CLUSTER_ACCESSES, access);
  const clusters = useNames(CLUSTERS);
  const users = useNames(USERS);
  const teams = useNames(TEAMS);
  const roles = useList(ROLES, { enabled: useCan({ verb: 'list', resource: ROLES }).allowed }).items;
  const customRoles = roles.filter(({ spec }) => !spec?.management).map(({ metadata }) => metadata.name);

  const bind = (field: keyof ClusterGrant) => ({
    limit: MAX_OPTIONS,
    value: grantOf(editor.draft)[field],
    error: editor.errorAt(`${GRANT_PATH}.${field}`),
    onChange: (names: string[]) => editor.setDraft((draft) => withGrant(draft, { [field]: names })),
  });

  return (
    <FormDrawer
      title={editor.isNew ? 'Create a cluster access' : `Edit cluster access ${access.metadata.name}`}
      editor={editor}
      incomplete={editor.draft.spec?.clusters?.length ? undefined : 'Choose at least one cluster.'}
      onClose={onClose}
    >
      {editor.isNew && <TextInput label="Name" required data-autofocus {...editor.text('metadata.name')} />}
      <TextInput label="Description" {...editor.text('spec.description')} />
      <TagsInput
        label="Clusters"
        description="An asterisk matches all clusters, including those that are connected later."
        data={['*', ...clusters]}
        {...editor.list('spec.clusters')}
      />
      <TagsInput label="Users" description="An asterisk matches all users." data={users} {...bind('users')} />
      <TagsInput label="Teams" data={teams} {...bind('teams')} />
      <TagsInput
        label="Roles"
        description="ClusterRoles of the clusters, or roles of the type Cluster."
        data={[...new Set([...KUBERNETES_ROLES, ...customRoles])]}
        {...bind('clusterRoles')}
      />
    </FormDrawer>
  );
}
