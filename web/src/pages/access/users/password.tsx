import { PasswordInput, Select, Text } from '@mantine/core';
import { useMutation } from '@tanstack/react-query';
import { useState } from 'react';
import { ApiError } from '@/api/client';
import { apiPath, resource, USERS, type AccessKey } from '@/api/resources';
import { useSelf } from '@/api/session';
import { write } from '@/api/write';
import { Age } from '@/components/Age';
import { notifySuccess } from '@/components/notify';
import { ErrorNotice } from '@/components/states';
import { command, sentence } from '@/lib/format';
import { cliDuration } from '../commands';
import { DAY } from '../keys/model';
import { DialogForm, showSecret } from '../parts';

export const RESET_CODES = resource<AccessKey>('management.loft.sh/v1', 'ResetAccessKey', 'resetaccesskeys');

/** Creates and shows a one-time link at which a user chooses a password. `ttl` is in seconds. */
export async function createPasswordLink(user: string, ttl: number): Promise<void> {
  const { spec } = await write<AccessKey>(apiPath(RESET_CODES), { body: { spec: { user, ttl } } });
  showSecret({
    title: `Password link for ${user}`,
    label: 'link',
    // Browsers never send the fragment, so the code reaches no log.
    value: `${location.origin}/ui/reset-password#${new URLSearchParams({ code: spec?.key ?? '' })}`,
    details: (
      <Text>
        Send it to {user} over a private channel. It works once, and expires <Age time={spec?.expires} relative />.
      </Text>
    ),
  });
}

const LIFETIMES = [
  { value: '3600', label: '1 hour' },
  { value: String(DAY), label: '1 day' },
  { value: String(7 * DAY), label: '7 days' },
];

export function PasswordLinkDialog({ user, close }: { user: string; close: () => void }) {
  const [ttl, setTtl] = useState(3600);
  const link = useMutation({ mutationFn: () => createPasswordLink(user, ttl), onSuccess: close });
  return (
    <DialogForm
      title={`Create a password link for ${user}`}
      action="Create link"
      cli={command('hanse', 'user', 'reset-password', user, '--ttl', cliDuration(ttl))}
      pending={link.isPending}
      onSubmit={link.mutate}
      close={close}
    >
      <Text>The holder of the link can choose a new password for {user}. The current password works until then.</Text>
      <Select label="Valid for" data={LIFETIMES} value={String(ttl)} onChange={(value) => setTtl(Number(value))} />
      <ErrorNotice error={link.error} />
    </DialogForm>
  );
}

/** Sets the password of a user. For the signed-in user, it asks for the current one. */
export function PasswordDialog({ user, close }: { user: string; close: () => void }) {
  const isSelf = useSelf().user?.name === user;
  const [values, setValues] = useState({ currentPassword: '', password: '', repeated: '' });

  const change = useMutation({
    gcTime: 0,
    mutationFn: async () => {
      const { repeated, ...body } = values;
      const invalid = (field: string, message: string) => new ApiError(422, message, [{ field, message }]);
      // The server takes an empty password to mean that nothing should change.
      if (!body.password) throw invalid('password', 'enter a password');
      if (repeated !== body.password) throw invalid('repeated', 'the passwords do not match');

      await write(apiPath(USERS, { name: user, subresource: 'profile' }), { body });
      notifySuccess(isSelf ? 'Changed your password.' : `Set the password of ${user}.`);
      close();
    },
  });

  const causes = change.error ? ApiError.from(change.error).causes.filter(({ field }) => field in values) : [];
  const messageOf = (field: string) => causes.find((cause) => cause.field === field)?.message ?? '';
  const bind = (field: keyof typeof values) => ({
    value: values[field],
    error: sentence(messageOf(field).replace(/^Invalid value: /, '')),
    autoComplete: field === 'currentPassword' ? 'current-password' : 'new-password',
    onChange: ({ currentTarget }: { currentTarget: HTMLInputElement }) =>
      setValues({ ...values, [field]: currentTarget.value }),
  });

  return (
    <DialogForm
      title={isSelf ? 'Change your password' : `Set the password of ${user}`}
      action={isSelf ? 'Change password' : 'Set password'}
      cli={command('hanse', 'user', 'password', !isSelf && user)}
      pending={change.isPending}
      onSubmit={change.mutate}
      close={close}
    >
      <Text>This ends {isSelf ? 'your other sessions' : `all sessions of ${user}`}.</Text>
      {isSelf && (
        <PasswordInput
          label="Current password"
          description="Leave it empty if you have none yet."
          data-autofocus
          {...bind('currentPassword')}
        />
      )}
      <PasswordInput
        label="New password"
        description="At least twelve characters."
        data-autofocus
        {...bind('password')}
      />
      <PasswordInput label="Repeat the new password" {...bind('repeated')} />
      {causes.length === 0 && <ErrorNotice error={change.error} />}
    </DialogForm>
  );
}
