import { Button, Stack } from '@mantine/core';
import { useEffect, useRef } from 'react';
import { ApiError } from '@/api/client';
import { CodeBlock } from '@/components/CodeBlock';
import { Loading, Notice } from '@/components/states';
import { describe, useAccountName, useSignIn } from './auth';
import { Frame } from './Frame';

interface LinkSignInProps {
  code: string;
  page: string;
  onCancel: () => void;
}

/**
 * Signs in with a one-time link. Anyone can send a link to their own account, so it asks before replacing a session.
 */
export function LinkSignIn({ code, page, onCancel }: LinkSignInProps) {
  const account = useAccountName();
  const { signIn, error, busy } = useSignIn(page);

  const started = useRef(false);
  const signedOut = account.isSuccess && !account.isFetching && account.data === null;
  useEffect(() => {
    if (!signedOut || started.current) return;
    started.current = true;
    signIn({ code });
  }, [signedOut, signIn, code]);

  const cancel = (
    <Button variant="default" disabled={busy} onClick={onCancel}>
      {account.data ? `Stay signed in as ${account.data}` : 'Sign in another way'}
    </Button>
  );

  // The status does not tell, because a full quota of keys is forbidden too.
  if (error && ApiError.from(error).message.includes('sign-in link')) {
    const description = 'A sign-in link works once, and for ten minutes. Run this command to get a new one.';
    return (
      <Frame title="This link is no longer valid" description={description}>
        <CodeBlock label="command" code="hanse ui" />
        {cancel}
      </Frame>
    );
  }

  if (error || account.error) {
    return (
      <Frame title="Could not sign you in">
        <Notice tone="danger">{describe(error ?? account.error)}</Notice>
        <Stack gap={8}>
          <Button onClick={() => (error ? signIn({ code }) : account.refetch())}>Try again</Button>
          {cancel}
        </Stack>
      </Frame>
    );
  }
  if (!account.data) return <Loading />;

  const description = (
    <>
      You are signed in as <strong>{account.data}</strong>. This link signs you in as its creator, so use it only if
      that was you.
    </>
  );
  return (
    <Frame title="Replace your session?" description={description}>
      <Stack gap={8}>
        <Button loading={busy} onClick={() => signIn({ code })}>
          Sign in with the link
        </Button>
        {cancel}
      </Stack>
    </Frame>
  );
}
