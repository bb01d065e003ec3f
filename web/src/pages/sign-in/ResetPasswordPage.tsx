import { Button } from '@mantine/core';
import { useMutation } from '@tanstack/react-query';
import { useState } from 'react';
import { request } from '@/api/client';
import { AppLink, LinkButton } from '@/components/AppLink';
import { Notice } from '@/components/states';
import { describe, useAuthInfo, useFragmentCode, useSignIn } from './auth';
import { SecretForm, SecretInput } from './forms';
import { Frame } from './Frame';
import { fieldError } from './reset';
import classes from './sign-in.module.css';

export default function ResetPasswordPage() {
  const [code] = useFragmentCode();
  if (useAuthInfo().data?.methods.password.enabled === false) {
    return (
      <Frame title="Passwords are turned off" description="This installation does not accept passwords.">
        <LinkButton to="/sign-in">Sign in another way</LinkButton>
      </Frame>
    );
  }
  return <ResetForm key={code} linkCode={code} />;
}

function ResetForm({ linkCode }: { linkCode?: string }) {
  const [mismatch, setMismatch] = useState(false);
  const reset = useMutation({
    mutationFn: (body: { code: string; password: string }) =>
      request<{ user: string }>('/auth/password/reset', { body }),
  });
  if (reset.isSuccess) return <Done username={reset.data.user} password={reset.variables.password} />;

  const errors = fieldError(reset.error);
  const submit = (field: (name: string) => string) => {
    const matches = field('password') === field('confirm');
    setMismatch(!matches);
    if (matches) reset.mutate({ code: linkCode ?? field('code'), password: field('password') });
    else reset.reset();
  };

  const description = linkCode ? 'Choose a password for your account.' : 'You need a reset code from an administrator.';
  return (
    <Frame title="Set your password" description={description}>
      {linkCode && errors.code && <Notice tone="danger">{errors.code}</Notice>}
      <SecretForm
        action="Set password"
        busy={reset.isPending}
        error={errors.code || errors.password ? undefined : reset.error}
        onSubmit={submit}
      >
        {!linkCode && (
          <SecretInput label="Reset code" name="code" autoComplete="one-time-code" error={errors.code} autoFocus />
        )}
        <SecretInput
          label="New password"
          name="password"
          autoComplete="new-password"
          description={errors.password ? undefined : 'At least 12 characters.'}
          error={errors.password}
          autoFocus={Boolean(linkCode)}
        />
        <SecretInput
          label="Confirm password"
          name="confirm"
          autoComplete="new-password"
          error={mismatch && 'The passwords do not match.'}
        />
      </SecretForm>
      {!linkCode && (
        <p className={classes.muted}>
          Administrators create codes on the Users page, or with <code>hanse user reset-password NAME</code>.
        </p>
      )}
      <div>
        <AppLink to="/sign-in">Back to sign-in</AppLink>
      </div>
    </Frame>
  );
}

/** Signing in takes a click, because the code may be for another user than the one who is signed in. */
function Done({ username, password }: { username: string; password: string }) {
  const { signIn, error, busy } = useSignIn('/ui/');
  const description = (
    <>
      The user <strong>{username}</strong> has a new password, and was signed out everywhere.
    </>
  );
  return (
    <Frame title="Your password is set" description={description}>
      {error && <Notice tone="danger">{describe(error)}</Notice>}
      <Button loading={busy} autoFocus onClick={() => signIn({ username, password })}>
        Sign in as {username}
      </Button>
    </Frame>
  );
}
