import {
  Group,
  SegmentedControl,
  SimpleGrid,
  Stack,
  Text,
  TextInput,
  useMantineColorScheme,
  type MantineColorScheme,
} from '@mantine/core';
import { useMutation } from '@tanstack/react-query';
import { LogOut, RectangleEllipsis } from 'lucide-react';
import { useState, type FormEvent } from 'react';
import { ApiError } from '@/api/client';
import { useObject } from '@/api/live';
import { apiPath, USERS } from '@/api/resources';
import { useSelf, type Self } from '@/api/session';
import { write } from '@/api/write';
import { ActionButton } from '@/components/actions';
import { CodeBlock } from '@/components/CodeBlock';
import { openDialog } from '@/components/dialogHost';
import { notifySuccess } from '@/components/notify';
import { Card, Facts, Page, PageTabs } from '@/components/Page';
import { command, sentence } from '@/lib/format';
import { paths } from '@/lib/paths';
import { KeyTable } from '../access/keys/KeyTable';
import { Names } from '../access/parts';
import { Permissions } from '../access/Permissions';
import { useLoginMethods } from '../access/providers/loginMethods';
import type { Subject } from '../access/subjects';
import { endSessions } from '../access/users/actions';
import { PasswordDialog } from '../access/users/password';

export default function ProfilePage() {
  const self = useSelf();
  const { user, team } = self;
  const subject: Subject = user
    ? { kind: 'User', name: user.name }
    : { kind: 'Team', name: team?.name ?? self.subject };
  const signOutOthers = user && (
    <ActionButton variant="default" icon={LogOut} onClick={() => endSessions(user.name, true)}>
      Sign out everywhere else
    </ActionButton>
  );
  return (
    <Page title="Profile" description={`Signed in as ${user ? '' : 'team '}${subject.name}.`}>
      <PageTabs
        base="/profile"
        tabs={[
          { id: 'account', label: 'Account', content: <Account self={self} /> },
          { id: 'permissions', label: 'Permissions', content: <OwnPermissions subject={subject} /> },
          { id: 'keys', label: 'Access keys', content: <KeyTable owner={subject} /> },
          { id: 'sessions', label: 'Sessions', content: <KeyTable owner={subject} sessions toolbar={signOutOthers} /> },
        ]}
      />
    </Page>
  );
}

function OwnPermissions({ subject }: { subject: Subject }) {
  // The session's groups include those that a role implies, so only the user object tells which are the user's own.
  const user = useObject(USERS, subject.name, { enabled: subject.kind === 'User' }).data;
  return <Permissions subject={subject} groups={user?.spec?.groups} />;
}

function Account({ self: { user, team, groups = [] } }: { self: Self }) {
  const ownTeam = team ? [team] : [];
  const teams = (user ? (user.teams ?? []) : ownTeam).map(({ name }) => name);

  return (
    <SimpleGrid cols={{ base: 1, md: 2 }} style={{ alignItems: 'start' }}>
      <Stack>
        <Card title="Details">
          <Stack>
            <Facts
              facts={[
                ['Name', user?.name ?? team?.name],
                ['Email', user?.email],
                ['Teams', <Names key="teams" names={teams} link={paths.team} />],
                ['Groups', groups.filter((group) => !/^(loft:|system:authenticated$)/.test(group)).join(', ')],
              ]}
            />
            {user && <DisplayName name={user.name} current={user.displayName ?? ''} />}
          </Stack>
        </Card>
        {user && <Password name={user.name} />}
      </Stack>
      <Stack>
        <CliLogin user={user?.name} />
        <Theme />
      </Stack>
    </SimpleGrid>
  );
}

function DisplayName({ name, current }: { name: string; current: string }) {
  const [typed, setTyped] = useState<string>();
  const unchanged = typed === undefined || typed === current;
  const save = useMutation({
    mutationFn: () => write(apiPath(USERS, { name, subresource: 'profile' }), { body: { displayName: typed } }),
    onSuccess: () => notifySuccess('Saved your display name.'),
  });

  const submit = (event: FormEvent) => {
    event.preventDefault();
    if (!unchanged) save.mutate();
  };

  return (
    <form onSubmit={submit}>
      <TextInput
        label="Display name"
        description="Others see it next to your name."
        value={typed ?? current}
        onChange={(event) => setTyped(event.currentTarget.value)}
        error={save.error && sentence(ApiError.from(save.error).message)}
        inputContainer={(input) => (
          <Group gap="xs" wrap="nowrap" align="start">
            <div style={{ flex: 1 }}>{input}</div>
            <ActionButton
              type="submit"
              variant="default"
              disabledReason={unchanged && 'Nothing has changed.'}
              loading={save.isPending}
            >
              Save
            </ActionButton>
          </Group>
        )}
      />
    </form>
  );
}

function Password({ name }: { name: string }) {
  const { password } = useLoginMethods();
  return (
    <Card title="Password">
      <Group justify="space-between">
        <Text c="dimmed">Changing it ends your other sessions.</Text>
        <ActionButton
          variant="default"
          icon={RectangleEllipsis}
          disabledReason={password?.enabled === false && 'This installation does not allow signing in with a password.'}
          onClick={() => openDialog((close) => <PasswordDialog user={name} close={close} />)}
        >
          Change password
        </ActionButton>
      </Group>
    </Card>
  );
}

function CliLogin({ user }: { user?: string }) {
  const { password, sso = [] } = useLoginMethods();
  const [chosen, setChosen] = useState<string>();

  const methods: { label: string; options: string[] }[] = [];
  if (user && sso.length > 0) methods.push({ label: 'Single sign-on', options: [] });
  if (user && password?.enabled) methods.push({ label: 'Password', options: ['--user', user] });
  methods.push({ label: 'Access key', options: ['--access-key-file', 'key.txt'] });
  const method = methods.find(({ label }) => label === chosen) ?? methods[0];

  const choice = methods.length > 1 && (
    <SegmentedControl
      size="xs"
      aria-label="Login method"
      data={methods.map(({ label }) => label)}
      value={method?.label}
      onChange={setChosen}
    />
  );

  return (
    <Card title="Log in with the CLI" actions={choice}>
      <Stack gap="xs">
        <CodeBlock
          label="login command"
          code={command('hanse', 'login', location.origin, ...(method?.options ?? []))}
        />
        <Text c="dimmed">Add --ca-file ca.pem unless your system trusts the installation's CA.</Text>
      </Stack>
    </Card>
  );
}

const THEMES = [
  { value: 'light', label: 'Light' },
  { value: 'dark', label: 'Dark' },
  { value: 'auto', label: 'System' },
];

function Theme() {
  const { colorScheme, setColorScheme } = useMantineColorScheme();
  return (
    <Card title="Theme">
      <Group justify="space-between">
        <Text c="dimmed">It applies to this browser.</Text>
        <SegmentedControl
          size="xs"
          aria-label="Theme"
          data={THEMES}
          value={colorScheme}
          onChange={(value) => setColorScheme(value as MantineColorScheme)}
        />
      </Group>
    </Card>
  );
}
