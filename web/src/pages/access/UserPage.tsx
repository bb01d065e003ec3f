import { TagsInput, TextInput } from '@mantine/core';
import { Plus, Users } from 'lucide-react';
import { useMemo } from 'react';
import { useList, useObject } from '@/api/live';
import { TEAMS, USERS, type User } from '@/api/resources';
import { useCan } from '@/api/session';
import { ActionButton, MoreMenu } from '@/components/actions';
import { Age } from '@/components/Age';
import { openDialog } from '@/components/dialogHost';
import { ObjectForm } from '@/components/editor/ObjectForm';
import { useEditor } from '@/components/editor/useEditor';
import { Card, ObjectPage, Page, PageTabs } from '@/components/Page';
import { EmptyState } from '@/components/states';
import { DataTable, type Column } from '@/components/table/DataTable';
import { useGo, useRouteParams } from '@/lib/navigation';
import { paths } from '@/lib/paths';
import { KeyTable } from './keys/KeyTable';
import { Permissions } from './Permissions';
import { RolesField } from './roles/RolesField';
import { AddMemberDialog, RemoveMemberItem } from './teams/actions';
import { describeMembership, membership, type Membership } from './teams/membership';
import { UserMenuItems, UserStatus } from './users/actions';
import { IdentityNotices } from './users/IdentityNotices';

export default function UserPage() {
  const { name = '' } = useRouteParams();
  const go = useGo();

  const subject = { kind: 'User', name } as const;
  const header = { title: name, breadcrumbs: [{ label: 'Users', to: '/access/users' }] };

  return (
    <ObjectPage state={useObject(USERS, name)} {...header}>
      {(user) => (
        <Page
          {...header}
          badge={<UserStatus user={user} />}
          description={user.spec?.description}
          facts={[
            ['Display name', user.spec?.displayName],
            ['Email', user.spec?.email],
            ['Groups', [...(user.spec?.groups ?? []), ...(user.spec?.ssoGroups ?? [])].join(', ')],
            ['Created', <Age key="age" time={user.metadata.creationTimestamp} relative />],
          ]}
          actions={
            <MoreMenu label="More actions" bordered>
              <UserMenuItems user={user} onDeleted={() => go('/access/users')} />
            </MoreMenu>
          }
        >
          <IdentityNotices user={user} />
          <PageTabs
            base={paths.user(name)}
            tabs={[
              {
                id: 'permissions',
                label: 'Permissions',
                content: <Permissions subject={subject} groups={user.spec?.groups} />,
              },
              { id: 'teams', label: 'Teams', content: <UserTeams user={user} /> },
              { id: 'keys', label: 'Access keys', content: <KeyTable owner={subject} /> },
              { id: 'sessions', label: 'Sessions', content: <KeyTable owner={subject} sessions /> },
              { id: 'settings', label: 'Settings', content: <Settings user={user} /> },
            ]}
          />
        </Page>
      )}
    </ObjectPage>
  );
}

const COLUMNS: Column<Membership>[] = [
  { id: 'name', header: 'Team', value: ({ team }) => team },
  { id: 'via', header: 'Membership', value: describeMembership },
];

function UserTeams({ user }: { user: User }) {
  const { name } = user.metadata;
  const mayList = useCan({ verb: 'list', resource: TEAMS });
  const teams = useList(TEAMS, { enabled: mayList.allowed });

  const items = useMemo((): Membership[] => {
    if (mayList.allowed) return teams.items.flatMap((team) => membership(team, user) ?? []);
    return (user.status?.teams ?? []).map((team) => ({ team, user: user.metadata.name, direct: true, groups: [] }));
  }, [mayList.allowed, teams.items, user]);
  const columns = useMemo(() => (mayList.allowed ? COLUMNS : COLUMNS.slice(0, 1)), [mayList.allowed]);

  const add = () =>
    openDialog((close) => <AddMemberDialog to={{ kind: 'User', name }} existing={items} close={close} />);

  return (
    <DataTable
      label="Teams"
      list={{ items, loading: mayList.loading || teams.loading, error: teams.error }}
      columns={columns}
      defaultSort="name"
      rowKey={({ team }) => team}
      rowLink={({ team }) => paths.team(team)}
      rowMenu={(entry) => <RemoveMemberItem membership={entry} />}
      toolbar={
        <ActionButton variant="default" icon={Plus} requires={{ verb: 'patch', resource: TEAMS }} onClick={add}>
          Add to team
        </ActionButton>
      }
      empty={
        <EmptyState icon={Users} title="Not in any team">
          Add {name} to a team to share its projects and roles.
        </EmptyState>
      }
    />
  );
}

function Settings({ user }: { user: User }) {
  const editor = useEditor(USERS, user);
  return (
    <Card>
      <ObjectForm editor={editor}>
        <TextInput label="Display name" {...editor.text('spec.displayName')} />
        <TextInput label="Email" type="email" {...editor.text('spec.email')} />
        <TextInput label="Description" {...editor.text('spec.description')} />
        <RolesField editor={editor} />
        <TagsInput
          label="Groups"
          description="In addition to the groups from identity providers."
          {...editor.list('spec.groups')}
        />
      </ObjectForm>
    </Card>
  );
}
