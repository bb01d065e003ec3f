import { Users } from 'lucide-react';
import { useList } from '@/api/live';
import { objectKey, TEAMS, type Team } from '@/api/resources';
import { FormDrawer } from '@/components/editor/ObjectForm';
import { useEditor } from '@/components/editor/useEditor';
import { Page } from '@/components/Page';
import { EmptyState } from '@/components/states';
import { DataTable, type Column } from '@/components/table/DataTable';
import { command } from '@/lib/format';
import { useGo } from '@/lib/navigation';
import { paths } from '@/lib/paths';
import { hasOnly, listOf, option } from './commands';
import { ageColumn, CreateButton, Names, Noted, useCreating } from './parts';
import { roleNames } from './roles/model';
import { TeamMenuItems } from './teams/actions';
import { TeamFields } from './teams/TeamFields';

const COLUMNS: Column<Team>[] = [
  {
    id: 'name',
    header: 'Name',
    value: (team) => team.metadata.name,
    cell: (team) => <Noted name={team.metadata.name} note={team.spec?.displayName} />,
  },
  { id: 'title', header: 'Display name', hidden: true, value: ({ spec }) => spec?.displayName },
  { id: 'description', header: 'Description', wideOnly: true, value: ({ spec }) => spec?.description },
  {
    id: 'users',
    header: 'Users',
    value: ({ spec }) => spec?.users?.join(' '),
    cell: ({ spec }) => <Names names={spec?.users} link={paths.user} />,
  },
  { id: 'groups', header: 'Groups', width: 140, value: ({ spec }) => spec?.groups?.join(', ') },
  {
    id: 'roles',
    header: 'Roles',
    width: 180,
    value: (team) => roleNames(team).join(' '),
    cell: (team) => <Names names={roleNames(team)} link={paths.role} />,
  },
  ageColumn(),
];

export default function TeamsPage() {
  const [creating, closeDrawer] = useCreating();
  return (
    <Page
      title="Teams"
      description="Groups of users that share roles, projects and tenant clusters."
      actions={<CreateButton resource={TEAMS}>Create team</CreateButton>}
    >
      <DataTable
        label="Teams"
        list={useList(TEAMS)}
        columns={COLUMNS}
        defaultSort="name"
        rowKey={objectKey}
        rowLink={(team) => paths.team(team.metadata.name)}
        rowMenu={(team) => <TeamMenuItems team={team} />}
        empty={
          <EmptyState icon={Users} title="No teams yet">
            Create a team to give several users the same access.
          </EmptyState>
        }
      />
      {creating && <CreateTeamDrawer onClose={closeDrawer} />}
    </Page>
  );
}

function CreateTeamDrawer({ onClose }: { onClose: () => void }) {
  const go = useGo();
  const editor = useEditor<Team>(TEAMS, { metadata: { name: '' }, spec: {} });

  const { metadata, spec } = editor.draft;
  const options = [...option('--display-name', spec?.displayName), ...option('--users', listOf(spec?.users).join(','))];
  const cli = command('hanse', 'team', 'create', metadata.name || 'NAME', ...options);

  return (
    <FormDrawer
      title="Create a team"
      editor={editor}
      cli={hasOnly(editor.draft, ['displayName', 'users']) ? cli : undefined}
      onClose={onClose}
      onSaved={(team) => go(paths.team(team.metadata.name), { replace: true })}
    >
      <TeamFields editor={editor} />
    </FormDrawer>
  );
}
