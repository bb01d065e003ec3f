import { Button, Group, Stack, Text } from '@mantine/core';
import { useMutation } from '@tanstack/react-query';
import { Download, KeyRound } from 'lucide-react';
import type { ReactNode } from 'react';
import { apiPath } from '@/api/resources';
import type { Action } from '@/api/session';
import { write } from '@/api/write';
import { ActionButton } from '@/components/actions';
import { Age } from '@/components/Age';
import { CodeBlock } from '@/components/CodeBlock';
import { ErrorNotice } from '@/components/states';
import { download } from '@/lib/download';
import { shellQuote } from '@/lib/format';
import classes from './clusters.module.css';

/** Numbered instructions. */
export function Steps({ children }: { children: ReactNode }) {
  return <ol className={classes.steps}>{children}</ol>;
}

export function Step({ title, description, children }: { title: string; description?: string; children: ReactNode }) {
  return (
    <li>
      <Stack gap={8} miw={0}>
        <div>
          <Text fw={600}>{title}</Text>
          {description && <Text c="dimmed">{description}</Text>}
        </div>
        {children}
      </Stack>
    </li>
  );
}

interface OneTimeTokenProps {
  label: string;
  /** The subresource that creates the token. */
  action: Action;
  disabledReason?: string | false;
  fileName: string;
  /** The command that prints such a token. */
  cli: string;
}

/** A button that creates a token and then shows it. The token is in no command, so it stays out of shell histories. */
export function OneTimeToken({ label, action, disabledReason, fileName, cli }: OneTimeTokenProps) {
  const { data, error, isPending, mutate } = useMutation({
    mutationFn: () =>
      write<{ status: { token: string; expires: string } }>(apiPath(action.resource, action), { body: { spec: {} } }),
    gcTime: 0,
  });

  if (data) {
    const { token, expires } = data.status;
    return (
      <>
        <CodeBlock label={label} code={token} />
        <Group gap="sm" wrap="nowrap">
          <Button
            variant="default"
            flex="none"
            leftSection={<Download size={14} />}
            onClick={() => download(fileName, `${token}\n`)}
          >
            Download
          </Button>
          <Text c="dimmed">
            It is shown only once, and expires <Age time={expires} relative />. Give its file mode 0600.
          </Text>
        </Group>
      </>
    );
  }

  return (
    <>
      <Group gap="sm">
        <ActionButton
          icon={KeyRound}
          requires={action}
          disabledReason={disabledReason}
          loading={isPending}
          onClick={() => mutate()}
        >
          Create token
        </ActionButton>
        <Text c="dimmed">or use the CLI:</Text>
      </Group>
      <ErrorNotice error={error} />
      <CodeBlock label="token command" code={`(umask 077; ${cli} > ${shellQuote(fileName)})`} />
    </>
  );
}
