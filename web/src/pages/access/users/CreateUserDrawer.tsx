import { MultiSelect, Radio, Stack, TextInput } from '@mantine/core';
import { useState, type ChangeEvent } from 'react';
import { useList } from '@/api/live';
import { TEAMS, USERS, type User } from '@/api/resources';
import { useCan } from '@/api/session';
import { openDialog } from '@/components/dialogHost';
import { FormDrawer } from '@/components/editor/ObjectForm';
import { useEditor } from '@/components/editor/useEditor';
import { notifyError, notifySuccess } from '@/components/notify';
import { command } from '@/lib/format';
import { kubectlApply } from '@/lib/yaml';
import { cliDuration, hasOnly, option } from '../commands';
import { DAY } from '../keys/model';
import { roleNames } from '../roles/model';
import { RolesField } from '../roles/RolesField';
import { setMember } from '../teams/membership';
import { createPasswordLink, PasswordDialog, RESET_CODES } from './password';

const INVITATION_TTL = 7 * DAY;

/** What happens after the user has been created. */
interface Setup {
  teams: string[];
  method: string;
}

function commands(user: User, { teams, method }: Setup): string {
  const name = user.metadata.name || 'NAME';
  const options = [
    ...option('--display-name', user.spec?.displayName),
    ...option('--email', user.spec?.email),
    ...option('--role', ...roleNames(user)),
  ];
  const expressible =
    hasOnly(user, ['username', 'displayName', 'email', 'clusterRoles']) && (user.spec?.username ?? name) === name;
  return [
    expressible ? command('hanse', 'user', 'create', name, ...options) : kubectlApply(user),
    ...teams.map((team) => command('hanse', 'team', 'add', team, name)),
    method === 'invite' && command('hanse', 'user', 'reset-password', name, '--ttl', cliDuration(INVITATION_TTL)),
    method === 'password' && command('hanse', 'user', 'password', name),
  ]
    .filter(Boolean)
    .join('\n');
}

async function setUp(name: string, { teams, method }: Setup): Promise<void> {
  notifySuccess(`Created ${name}.`);
  for (const team of teams) {
    await setMember(team, name, true).catch((error) => notifyError(`Could not add ${name} to ${team}`, error));
  }
  if (method === 'password') openDialog((close) => <PasswordDialog user={name} close={close} />);
  if (method === 'invite') {
    await createPasswordLink(name, INVITATION_TTL).catch((error) => notifyError(`Could not invite ${name}`, error));
  }
}

export function CreateUserDrawer({ onClose }: { onClose: () => void }) {
  const editor = useEditor<User>(USERS, { metadata: { name: '' }, spec: {} });
  const mayListTeams = useCan({ verb: 'list', resource: TEAMS }).allowed;
  const allTeams = useList(TEAMS, { enabled: mayListTeams }).items;
  const mayInvite = useCan({ verb: 'create', resource: RESET_CODES });
  const maySet = useCan({ verb: 'impersonate', resource: USERS });

  const [teams, setTeams] = useState<string[]>([]);
  const [chosen, setChosen] = useState<string>();
  const method = chosen ?? (mayInvite.allowed ? 'invite' : 'none');

  const setName = ({ currentTarget: { value } }: ChangeEvent<HTMLInputElement>) => {
    editor.set('metadata.name', value);
    editor.set('spec.username', value || undefined);
  };
  const onSaved = (user: User) => {
    onClose();
    void setUp(user.metadata.name, { teams, method });
  };

  return (
    <FormDrawer
      title="Create a user"
      editor={editor}
      cli={commands(editor.draft, { teams, method })}
      onClose={onClose}
      onSaved={onSaved}
    >
      <TextInput
        label="Name"
        description="The user signs in with it. It cannot be changed."
        required
        data-autofocus
        {...editor.text('metadata.name')}
        onChange={setName}
      />
      <TextInput label="Display name" {...editor.text('spec.displayName')} />
      <TextInput label="Email" type="email" {...editor.text('spec.email')} />
      <MultiSelect
        label="Teams"
        searchable
        nothingFoundMessage="No teams"
        data={allTeams.map(({ metadata }) => metadata.name).sort()}
        value={teams}
        onChange={setTeams}
      />
      <RolesField editor={editor} />
      <Radio.Group label="First sign-in" value={method} onChange={setChosen}>
        <Stack gap={10} mt={6}>
          <Radio
            value="invite"
            label="Invite with a link"
            disabled={!mayInvite.allowed}
            description={mayInvite.reason ?? 'You send a one-time link, and the user chooses a password.'}
          />
          <Radio
            value="password"
            label="Set a password"
            disabled={!maySet.allowed}
            description={maySet.reason ?? 'You choose it in the next step.'}
          />
          <Radio value="none" label="No password" description="For a user who has only access keys." />
        </Stack>
      </Radio.Group>
    </FormDrawer>
  );
}
