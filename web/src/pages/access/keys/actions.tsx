import { Menu, Select, Text } from '@mantine/core';
import { useMutation } from '@tanstack/react-query';
import { Ban, CircleCheck, RefreshCw, Trash2 } from 'lucide-react';
import { useState } from 'react';
import { ApiError } from '@/api/client';
import { objectPath, type AccessKey } from '@/api/resources';
import { useSelf } from '@/api/session';
import { patch, remove, write } from '@/api/write';
import { ActionMenuItem } from '@/components/actions';
import { Age } from '@/components/Age';
import { confirm } from '@/components/ConfirmDialog';
import { openDialog } from '@/components/dialogHost';
import { notifySuccess } from '@/components/notify';
import { Facts, type Fact } from '@/components/Page';
import { ErrorNotice } from '@/components/states';
import { command, plural } from '@/lib/format';
import { cliDuration } from '../commands';
import { DialogForm, showSecret } from '../parts';
import { DAY, describeScope, endingWith, keyResource, sessionType } from './model';

/** Returns what limits a key. The server may have shortened its lifetime, or bound it to another key. */
export function keyLimits(key: AccessKey): Fact[] {
  const { expires, binding, ttlAfterLastActivity } = key.spec ?? {};
  const facts: Fact[] = [
    ['Scope', describeScope(key)],
    ['Expires', expires ? <Age key="expires" time={expires} relative /> : 'Never'],
  ];
  if (ttlAfterLastActivity) facts.push(['Idle timeout', cliDuration(ttlAfterLastActivity)]);
  if (binding?.parent?.name) facts.push(['Ends with', `Access key ${binding.parent.name}`]);
  return facts;
}

export function showKey(key: AccessKey): void {
  showSecret({
    title: `Access key ${key.metadata.name}`,
    label: 'access key',
    value: key.spec?.key ?? '',
    details: (
      <>
        <Facts facts={keyLimits(key)} />
        {key.spec?.binding?.parent && (
          <Text c="dimmed">
            For a key that depends on no other, create it within an hour of signing in with a password or single
            sign-on.
          </Text>
        )}
      </>
    ),
  });
}

/** The keys that the user can see, and the name of the one behind this browser's session. */
export interface KeyContext {
  all: readonly AccessKey[];
  current?: string;
}

function Consequences({ keys, all, current = '' }: KeyContext & { keys: AccessKey[] }) {
  const ending = endingWith(
    keys.map(({ metadata }) => metadata.name),
    all,
  );
  const others = ending.size - keys.length;
  return (
    <>
      {others > 0 && ` This also affects ${plural(others, 'dependent key or session', 'dependent keys or sessions')}.`}
      {ending.has(current) && <strong> You will be signed out of this browser.</strong>}
    </>
  );
}

export function revokeKeys(keys: AccessKey[], context: KeyContext, onDone?: () => void): void {
  const names = keys.map(({ metadata }) => metadata.name);
  const noun = keys.every(sessionType) ? 'session' : 'access key';
  const what = keys.length === 1 ? `${noun} ${names[0]}` : plural(keys.length, noun);

  // Once this browser's session has ended, it can revoke nothing else.
  const signsOut = (key: AccessKey) => endingWith([key.metadata.name], context.all).has(context.current ?? '');

  confirm({
    title: `Revoke ${what}?`,
    body: (
      <>
        Requests are rejected within seconds, and open watches and shells are closed. This cannot be undone.
        <Consequences keys={keys} {...context} />
      </>
    ),
    action: 'Revoke',
    danger: true,
    cli: keys.length === 1 ? command('hanse', 'key', 'delete', ...names) : undefined,
    run: async () => {
      const ordered = [...keys.filter((key) => !signsOut(key)), ...keys.filter(signsOut)];
      for (const key of ordered) {
        await remove(keyResource(key), key).catch((error) => {
          if (ApiError.from(error).code !== 404) throw error;
        });
      }

      notifySuccess(`Revoked ${what}.`);
      onDone?.();
    },
  });
}

async function setDisabled(key: AccessKey, disabled: boolean): Promise<void> {
  await patch(keyResource(key), key, { spec: { disabled } });
  notifySuccess(`${disabled ? 'Disabled' : 'Enabled'} ${key.metadata.name}.`);
}

function disableKey(key: AccessKey, context: KeyContext): void {
  confirm({
    title: `Disable access key ${key.metadata.name}?`,
    body: (
      <>
        It is rejected until it is enabled again.
        <Consequences keys={[key]} {...context} />
      </>
    ),
    action: 'Disable',
    danger: true,
    cli: command('hanse', 'key', 'disable', key.metadata.name),
    run: () => setDisabled(key, true),
  });
}

const GRACE_PERIODS = [
  { value: '0', label: 'Immediately' },
  { value: '600', label: 'In 10 minutes' },
  { value: '3600', label: 'In 1 hour' },
  { value: String(DAY), label: 'In 1 day' },
  { value: String(7 * DAY), label: 'In 7 days' },
];

function RotateDialog({ accessKey: key, close }: { accessKey: AccessKey; close: () => void }) {
  const [grace, setGrace] = useState(3600);
  const rotation = useMutation({
    mutationFn: async () => {
      const body = { spec: { gracePeriodSeconds: grace } };
      const rotated = await write<AccessKey>(objectPath(keyResource(key), key, 'rotate'), { body });
      close();
      showKey(rotated);
    },
  });

  return (
    <DialogForm
      title={`Rotate access key ${key.metadata.name}`}
      action="Rotate"
      cli={command('hanse', 'key', 'rotate', key.metadata.name, '--grace-period', grace ? cliDuration(grace) : '0s')}
      pending={rotation.isPending}
      onSubmit={rotation.mutate}
      close={close}
    >
      <Text>
        The key gets a new secret, and the keys that were created with it remain. If it has leaked, revoke it instead.
      </Text>
      <Select
        label="The old secret stops working"
        data={GRACE_PERIODS}
        value={String(grace)}
        onChange={(value) => setGrace(Number(value))}
      />
      <ErrorNotice error={rotation.error} />
    </DialogForm>
  );
}

export function KeyMenuItems({ accessKey: key, all }: { accessKey: AccessKey; all: readonly AccessKey[] }) {
  const context = { all, current: useSelf().accessKey };
  const target = { resource: keyResource(key), name: key.metadata.name };
  const disabled = key.spec?.disabled;

  return (
    <>
      {!sessionType(key) && (
        <>
          <ActionMenuItem
            icon={RefreshCw}
            requires={{ verb: 'create', subresource: 'rotate', ...target }}
            onClick={() => openDialog((close) => <RotateDialog accessKey={key} close={close} />)}
          >
            Rotate
          </ActionMenuItem>
          <ActionMenuItem
            icon={disabled ? CircleCheck : Ban}
            requires={{ verb: 'patch', ...target }}
            onClick={() => (disabled ? setDisabled(key, false) : disableKey(key, context))}
          >
            {disabled ? 'Enable' : 'Disable'}
          </ActionMenuItem>
          <Menu.Divider />
        </>
      )}
      <ActionMenuItem
        icon={Trash2}
        danger
        requires={{ verb: 'delete', ...target }}
        onClick={() => revokeKeys([key], context)}
      >
        Revoke
      </ActionMenuItem>
    </>
  );
}
