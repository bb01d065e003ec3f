import { Button, PasswordInput, Stack, TextInput, type PasswordInputProps } from '@mantine/core';
import { useRef, type ReactNode, type Ref } from 'react';
import { AppLink } from '@/components/AppLink';
import { Notice } from '@/components/states';
import { describe, useSignIn } from './auth';
import classes from './sign-in.module.css';

interface FormProps {
  /** Label of the submit button. */
  action: string;
  busy: boolean;
  /** An error that belongs to no field. */
  error?: unknown;
  /** Receives a function that returns the value of a field by its name. */
  onSubmit: (field: (name: string) => string) => void;
  children: ReactNode;
}

/** A form for secrets. It reads the inputs on submission, so it also sees what a password manager filled in. */
export function SecretForm({ action, busy, error, onSubmit, children }: FormProps) {
  return (
    <form
      method="post"
      onSubmit={(event) => {
        event.preventDefault();
        const data = new FormData(event.currentTarget);
        if (!busy) onSubmit((name) => String(data.get(name) ?? ''));
      }}
    >
      <Stack gap={14}>
        {children}
        {Boolean(error) && <Notice tone="danger">{describe(error)}</Notice>}
        <Button type="submit" mt={4} loading={busy}>
          {action}
        </Button>
      </Stack>
    </form>
  );
}

export function SecretInput(props: PasswordInputProps & { ref?: Ref<HTMLInputElement> }) {
  return <PasswordInput required withAsterisk={false} spellCheck={false} {...props} />;
}

export function PasswordForm({ page }: { page: string }) {
  const { signIn, error, busy } = useSignIn(page);
  const password = useRef<HTMLInputElement>(null);
  const onError = () => password.current?.select();

  return (
    <SecretForm
      action="Sign in"
      busy={busy}
      error={error}
      onSubmit={(field) => signIn({ username: field('username'), password: field('password') }, { onError })}
    >
      <TextInput
        label="User name or email"
        name="username"
        autoComplete="username"
        autoCapitalize="none"
        spellCheck={false}
        autoFocus
        required
        withAsterisk={false}
      />
      <div className={classes.password}>
        <SecretInput ref={password} label="Password" name="password" autoComplete="current-password" />
        <AppLink to="/reset-password">Reset password</AppLink>
      </div>
    </SecretForm>
  );
}

export function AccessKeyForm({ page }: { page: string }) {
  const { signIn, error, busy } = useSignIn(page);
  const key = useRef<HTMLInputElement>(null);
  const onError = () => key.current?.select();
  return (
    <SecretForm
      action="Sign in"
      busy={busy}
      error={error}
      onSubmit={(field) => signIn({ accessKey: field('key') }, { onError })}
    >
      <SecretInput
        ref={key}
        label="Access key"
        name="key"
        placeholder="hak1…"
        description="The key is not stored in this browser."
        autoComplete="off"
        autoFocus
      />
    </SecretForm>
  );
}
