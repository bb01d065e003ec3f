import { Button, Divider, Stack } from '@mantine/core';
import { KeyRound, LogIn, RectangleEllipsis } from 'lucide-react';
import { useEffect } from 'react';
import { Loading, Notice } from '@/components/states';
import { useSearchParams } from '@/lib/navigation';
import { describe, useAccountName, useAuthInfo, useFragmentCode, type AuthInfo } from './auth';
import { destination, providerUrl } from './destination';
import { AccessKeyForm, PasswordForm } from './forms';
import { Frame } from './Frame';
import { LinkSignIn } from './LinkSignIn';
import classes from './sign-in.module.css';

export default function SignInPage() {
  const [{ next, reason }] = useSearchParams();
  const [code, forgetCode] = useFragmentCode();
  const page = destination(next);
  if (code) return <LinkSignIn key={code} code={code} page={page} onCancel={forgetCode} />;
  return <ManualSignIn page={page} reason={reason} />;
}

function ManualSignIn({ page, reason }: { page: string; reason?: string }) {
  const info = useAuthInfo();
  const account = useAccountName();
  useEffect(() => {
    if (account.data) location.replace(page);
  }, [account.data, page]);

  if (account.data || !account.isFetched || !info.isFetched) return <Loading />;

  const retry = (
    <Button size="xs" variant="default" loading={info.isFetching} onClick={() => info.refetch()}>
      Try again
    </Button>
  );
  return (
    <Frame title="Sign in" description="Manage your tenant clusters, projects and access.">
      {reason === 'ended' && (
        <div role="alert">
          <Notice tone="warning" title="Your session has ended">
            It expired or was revoked. Sign in to continue where you left off.
          </Notice>
        </div>
      )}
      {reason === 'signed-out' && <Notice tone="success">You are signed out.</Notice>}
      {info.data && <Methods info={info.data} page={page} />}
      {!info.data && (
        <Notice tone="danger" action={retry}>
          {info.error ? describe(info.error) : 'Connecting…'}
        </Notice>
      )}
    </Frame>
  );
}

function Methods({ info, page }: { info: AuthInfo; page: string }) {
  const [{ method }, update] = useSearchParams();
  const { sso, password } = info.methods;
  const withKey = method === 'access-key' || !password.enabled;
  const onlyProviders = sso.length > 0 && !password.enabled && method !== 'access-key';

  const keyButton = (
    <Button variant="default" leftSection={<KeyRound size={14} />} onClick={() => update({ method: 'access-key' })}>
      Use an access key
    </Button>
  );
  const passwordButton = (
    <Button variant="default" leftSection={<RectangleEllipsis size={14} />} onClick={() => update({ method: '' })}>
      Use a password
    </Button>
  );

  return (
    <>
      {sso.length > 0 && (
        <>
          <Stack gap={8}>
            {sso.map(({ id, displayName, loginEndpoint }) => (
              <Button
                key={id}
                component="a"
                href={providerUrl(info.loginUrl, loginEndpoint, page)}
                variant={onlyProviders && sso.length === 1 ? 'filled' : 'default'}
                leftSection={<LogIn size={14} />}
              >
                Continue with {displayName}
              </Button>
            ))}
          </Stack>
          <Divider label="or" />
        </>
      )}
      <Stack gap={8}>
        {!onlyProviders && (withKey ? <AccessKeyForm page={page} /> : <PasswordForm page={page} />)}
        {(!withKey || onlyProviders) && keyButton}
        {withKey && password.enabled && passwordButton}
      </Stack>
      <p className={classes.muted}>
        Logged in with the CLI? Run <code>hanse ui</code> to sign in here.
      </p>
    </>
  );
}
