import { User as UserIcon } from 'lucide-react';
import { useMemo } from 'react';
import { useList } from '@/api/live';
import { objectKey, TEAMS, USERS, type User } from '@/api/resources';
import { useCan } from '@/api/session';
import { Page } from '@/components/Page';
import { EmptyState } from '@/components/states';
import { DataTable, type Column } from '@/components/table/DataTable';
import { paths } from '@/lib/paths';
import { ageColumn, CreateButton, Names, Noted, useCreating } from './parts';
import { ADMIN_GROUP, ADMIN_ROLE, roleNames } from './roles/model';
import { membership } from './teams/membership';
import { UserMenuItems, userState, UserStatus } from './users/actions';
import { CreateUserDrawer } from './users/CreateUserDrawer';

function roles(user: User): string[] {
  return [...new Set([...(user.spec?.groups?.includes(ADMIN_GROUP) ? [ADMIN_ROLE] : []), ...roleNames(user)])];
}

const COLUMNS: Column<User>[] = [
  {
    id: 'name',
    header: 'Name',
    value: (user) => user.metadata.name,
    cell: (user) => <Noted name={user.metadata.name} note={user.spec?.displayName} />,
  },
  { id: 'title', header: 'Display name', hidden: true, value: ({ spec }) => spec?.displayName },
  {
    id: 'state',
    header: 'State',
    width: 120,
    facet: true,
    value: userState,
    cell: (user) => <UserStatus user={user} />,
  },
  { id: 'email', header: 'Email', wideOnly: true, value: ({ spec }) => spec?.email },
  {
    id: 'teams',
    header: 'Teams',
    value: ({ status }) => status?.teams?.join(' '),
    cell: ({ status }) => <Names names={status?.teams} link={paths.team} />,
  },
  {
    id: 'roles',
    header: 'Management roles',
    value: (user) => roles(user).join(' '),
    cell: (user) => <Names names={roles(user)} link={paths.role} />,
  },
  ageColumn(),
];

export default function UsersPage() {
  const [creating, closeDrawer] = useCreating();
  const users = useList(USERS);
  const mayListTeams = useCan({ verb: 'list', resource: TEAMS }).allowed;
  const teams = useList(TEAMS, { enabled: mayListTeams }).items;

  // A change to a team causes no event for its users, so their `status.teams` would go out of date.
  const items = useMemo(() => {
    if (teams.length === 0) return users.items;
    return users.items.map((user) => ({
      ...user,
      status: { teams: teams.flatMap((team) => membership(team, user)?.team ?? []) },
    }));
  }, [users.items, teams]);

  return (
    <Page
      title="Users"
      description="People and automation that can sign in."
      actions={<CreateButton resource={USERS}>Create user</CreateButton>}
    >
      <DataTable
        label="Users"
        list={{ ...users, items }}
        columns={COLUMNS}
        defaultSort="name"
        rowKey={objectKey}
        rowLink={(user) => paths.user(user.metadata.name)}
        rowMenu={(user) => <UserMenuItems user={user} />}
        empty={
          <EmptyState icon={UserIcon} title="No users yet">
            Create a user, or add an identity provider.
          </EmptyState>
        }
      />
      {creating && <CreateUserDrawer onClose={closeDrawer} />}
    </Page>
  );
}
