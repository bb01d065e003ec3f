import { useQuery } from '@tanstack/react-query';
import { Users } from 'lucide-react';
import { useMemo } from 'react';
import { request } from '@/api/client';
import { useList, useObject } from '@/api/live';
import { apiPath, PROJECTS, resource, ROLES, TEAMS, USERS, type Role } from '@/api/resources';
import { MoreMenu } from '@/components/actions';
import { Badge } from '@/components/Badge';
import { ObjectForm } from '@/components/editor/ObjectForm';
import { useEditor } from '@/components/editor/useEditor';
import { Card, ObjectPage, Page, PageTabs } from '@/components/Page';
import { EmptyState } from '@/components/states';
import { DataTable, type Column } from '@/components/table/DataTable';
import { useGo, useRouteParams } from '@/lib/navigation';
import { paths } from '@/lib/paths';
import { Names, SubjectName, subjectPath } from './parts';
import { RoleMenuItems } from './roles/actions';
import { assignments, BUILT_IN_ROLES, ROLE_TYPES, roleType, type Assignment, type Rule } from './roles/model';
import { RoleFields } from './roles/RoleFields';
import { subjectKey } from './subjects';

/** The read-only view in which the server shows the rules of its built-in roles. */
const CLUSTER_ROLES = resource('rbac.authorization.k8s.io/v1', 'ClusterRole', 'clusterroles');

export default function RolePage() {
  const { name = '' } = useRouteParams();
  const go = useGo();
  const builtIn = BUILT_IN_ROLES.find(({ metadata }) => metadata.name === name);
  const state = useObject(ROLES, name, { enabled: !builtIn });

  const header = { title: name, breadcrumbs: [{ label: 'Roles', to: '/access/roles' }] };
  return (
    <ObjectPage state={builtIn ? { ...state, data: builtIn } : state} {...header}>
      {(role) => (
        <Page
          {...header}
          badge={<Badge>{builtIn ? 'Built-in' : roleType(role)}</Badge>}
          description={role.spec?.description || ROLE_TYPES[roleType(role)]}
          actions={
            !builtIn && (
              <MoreMenu label="More actions" bordered>
                <RoleMenuItems role={role} onDeleted={() => go('/access/roles')} />
              </MoreMenu>
            )
          }
        >
          <PageTabs
            base={paths.role(name)}
            tabs={[
              {
                id: 'rules',
                label: 'Rules',
                content: builtIn ? <BuiltInRules name={name} /> : <Settings role={role} />,
              },
              // Cluster roles are assigned in each cluster's access rules.
              ...(role.spec?.management
                ? [{ id: 'assignments', label: 'Assigned to', content: <Assignments role={role} /> }]
                : []),
            ]}
          />
        </Page>
      )}
    </ObjectPage>
  );
}

function Settings({ role }: { role: Role }) {
  const editor = useEditor(ROLES, role);
  return (
    <Card>
      <ObjectForm editor={editor}>
        <RoleFields editor={editor} />
      </ObjectForm>
    </Card>
  );
}

const RULE_COLUMNS: Column<Rule>[] = [
  { id: 'resources', header: 'Resources', value: (rule) => (rule.resources ?? rule.nonResourceURLs)?.join(', ') },
  {
    id: 'groups',
    header: 'API groups',
    value: (rule) => rule.apiGroups?.map((group) => group || 'core').join(', ') ?? 'Other URLs',
  },
  { id: 'verbs', header: 'Verbs', value: (rule) => rule.verbs?.join(', ') },
];

function BuiltInRules({ name }: { name: string }) {
  const path = apiPath(CLUSTER_ROLES, { name });
  const {
    data,
    isPending: loading,
    error,
  } = useQuery({ queryKey: [path], queryFn: () => request<{ rules?: Rule[] }>(path) });
  return (
    <Card title="Rules" description="A built-in role cannot be changed. An asterisk matches everything." flush>
      <DataTable
        bare
        label="Rules"
        list={{ items: data?.rules ?? [], loading, error }}
        columns={RULE_COLUMNS}
        rowKey={(rule) => JSON.stringify(rule)}
        empty={<EmptyState title="This role has no rules" />}
      />
    </Card>
  );
}

const ASSIGNMENT_COLUMNS: Column<Assignment>[] = [
  {
    id: 'name',
    header: 'Name',
    value: ({ name }) => name,
    cell: (row) => (row.name === '*' ? 'Everyone' : <SubjectName subject={row} />),
  },
  { id: 'kind', header: 'Kind', width: 120, facet: true, value: ({ kind }) => kind },
  {
    id: 'project',
    header: 'Applies to',
    facet: true,
    value: ({ project }) => project ?? 'Whole installation',
    cell: ({ project }) => (project ? <Names names={[project]} link={paths.project} /> : 'Whole installation'),
  },
];

function Assignments({ role }: { role: Role }) {
  const users = useList(USERS);
  const teams = useList(TEAMS);
  const projects = useList(PROJECTS);
  const items = useMemo(
    () => assignments(role.metadata.name, users.items, teams.items, projects.items),
    [role.metadata.name, users.items, teams.items, projects.items],
  );

  return (
    <DataTable
      label="Assignments"
      list={{
        items,
        loading: users.loading || teams.loading || projects.loading,
        error: users.error ?? teams.error ?? projects.error,
      }}
      columns={ASSIGNMENT_COLUMNS}
      defaultSort="name"
      rowKey={(row) => `${subjectKey(row)}/${row.project}`}
      rowLink={(row) => (row.name === '*' && row.project ? paths.project(row.project) : subjectPath(row))}
      empty={
        <EmptyState icon={Users} title="Nobody has this role">
          {roleType(role) === 'Project'
            ? 'Choose it when you add a member to a project.'
            : 'Add it in the settings of a user or team.'}
        </EmptyState>
      }
    />
  );
}
