import { UserPlus, Users } from 'lucide-react';
import { useMemo } from 'react';
import { useList, useObject } from '@/api/live';
import { TEAMS, USERS, type Team } from '@/api/resources';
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
import { Names } from './parts';
import { Permissions } from './Permissions';
import { roleNames } from './roles/model';
import { AddMemberDialog, RemoveMemberItem, TeamMenuItems } from './teams/actions';
import { describeMembership, membersOf, type Membership } from './teams/membership';
import { TeamFields } from './teams/TeamFields';

export default function TeamPage() {
  const { name = '' } = useRouteParams();
  const go = useGo();

  const subject = { kind: 'Team', name } as const;
  const header = { title: name, breadcrumbs: [{ label: 'Teams', to: '/access/teams' }] };

  return (
    <ObjectPage state={useObject(TEAMS, name)} {...header}>
      {(team) => (
        <Page
          {...header}
          description={team.spec?.description}
          facts={[
            ['Display name', team.spec?.displayName],
            ['Groups', team.spec?.groups?.join(', ')],
            ['Management roles', <Names key="roles" names={roleNames(team)} link={paths.role} />],
            ['Created', <Age key="age" time={team.metadata.creationTimestamp} relative />],
          ]}
          actions={
            <MoreMenu label="More actions" bordered>
              <TeamMenuItems team={team} onDeleted={() => go('/access/teams')} />
            </MoreMenu>
          }
        >
          <PageTabs
            base={paths.team(name)}
            tabs={[
              { id: 'members', label: 'Members', content: <Members team={team} /> },
              { id: 'permissions', label: 'Permissions', content: <Permissions subject={subject} /> },
              { id: 'keys', label: 'Access keys', content: <KeyTable owner={subject} /> },
              { id: 'settings', label: 'Settings', content: <Settings team={team} /> },
            ]}
          />
        </Page>
      )}
    </ObjectPage>
  );
}

type Member = Membership & { displayName?: string; email?: string };

const COLUMNS: Column<Member>[] = [
  { id: 'name', header: 'User', value: ({ user }) => user },
  { id: 'title', header: 'Display name', value: ({ displayName }) => displayName },
  { id: 'email', header: 'Email', value: ({ email }) => email },
  { id: 'via', header: 'Membership', value: describeMembership },
];

/** The columns for those who may not read other users. */
const NAME_COLUMNS = COLUMNS.filter(({ id }) => id === 'name' || id === 'via');

function Members({ team }: { team: Team }) {
  const { name } = team.metadata;
  const mayList = useCan({ verb: 'list', resource: USERS }).allowed;
  const users = useList(USERS, { enabled: mayList });

  const items = useMemo(() => {
    const specs = new Map(users.items.map(({ metadata, spec }) => [metadata.name, spec]));
    return membersOf(team, users.items).map((member): Member => {
      const { displayName, email } = specs.get(member.user) ?? {};
      return { ...member, displayName, email };
    });
  }, [team, users.items]);

  const add = () =>
    openDialog((close) => <AddMemberDialog to={{ kind: 'Team', name }} existing={items} close={close} />);

  return (
    <DataTable
      label="Members"
      list={{ items, loading: users.loading }}
      columns={mayList ? COLUMNS : NAME_COLUMNS}
      defaultSort="name"
      rowKey={({ user }) => user}
      rowLink={mayList ? ({ user }) => paths.user(user) : undefined}
      rowMenu={(member) => <RemoveMemberItem membership={member} />}
      toolbar={
        <ActionButton
          variant="default"
          icon={UserPlus}
          requires={{ verb: 'patch', resource: TEAMS, name }}
          onClick={add}
        >
          Add member
        </ActionButton>
      }
      empty={
        <EmptyState icon={Users} title="No members to show">
          Add a member, or add a group from your identity provider in the settings.
        </EmptyState>
      }
    />
  );
}

function Settings({ team }: { team: Team }) {
  const editor = useEditor(TEAMS, team);
  return (
    <Card>
      <ObjectForm editor={editor}>
        <TeamFields editor={editor} />
      </ObjectForm>
    </Card>
  );
}
