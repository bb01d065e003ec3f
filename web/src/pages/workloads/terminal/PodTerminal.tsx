import { Button, Group, Stack, Text } from '@mantine/core';
import { SquareTerminal } from 'lucide-react';
import { lazy, Suspense, useState } from 'react';
import { apiPath } from '@/api/resources';
import { ActionButton } from '@/components/actions';
import { Badge } from '@/components/Badge';
import { CodeBlock } from '@/components/CodeBlock';
import { EmptyState, Loading, Notice } from '@/components/states';
import { sentence } from '@/lib/format';
import { ContainerSelect, useContainer } from '../ContainerSelect';
import { kubectl, type Subject } from '../subject';
import type { Ending } from './protocol';

const ShellView = lazy(() => import('./ShellView'));

const LOST = 'The connection to the shell was lost.';
// A browser does not reveal the response to a failed WebSocket handshake.
const REFUSED = 'The shell could not be started. Run the command below to see the reason.';

interface Session {
  id: number;
  container: string;
  open?: boolean;
  ending?: Ending;
}

/** A shell in a container. Only a click starts it, never a link: it keeps the tenant cluster awake and is audited. */
export function PodTerminal({ subject }: { subject: Subject }) {
  const { resource, namespace, name, object } = subject;
  const container = useContainer(object);
  const [session, setSession] = useState<Session>();

  const target = { namespace, name, subresource: 'exec' };
  const active = session !== undefined && !session.ending;
  const change = (changes: Partial<Session>) => setSession((current) => current && { ...current, ...changes });

  const start = (
    <ActionButton
      icon={SquareTerminal}
      requires={{ verb: 'create', resource, ...target }}
      disabledReason={container?.state !== 'Running' && 'The container is not running.'}
      onClick={() => setSession({ id: (session?.id ?? 0) + 1, container: container?.name ?? '' })}
    >
      {session ? 'Start a new shell' : 'Start a shell'}
    </ActionButton>
  );

  return (
    <Stack gap="xs" h="100%">
      <Group gap="xs">
        <ContainerSelect pod={object} locked={active ? session.container : undefined} />
        {active && <Badge tone={session.open ? 'success' : 'info'}>{session.open ? 'Connected' : 'Connecting'}</Badge>}
        <Text size="xs" c="dimmed" ml="auto">
          {active && 'Shift+Tab leaves the terminal'}
        </Text>
        {active ? (
          <Button variant="default" onClick={() => setSession(undefined)}>
            Disconnect
          </Button>
        ) : (
          session && start
        )}
      </Group>
      {session?.ending && (
        <Notice tone={session.ending.ok ? 'neutral' : 'danger'}>{sentence(session.ending.message)}</Notice>
      )}
      {session ? (
        <Suspense fallback={<Loading />}>
          <ShellView
            key={session.id}
            path={apiPath(resource, target)}
            container={session.container}
            onOpen={() => change({ open: true })}
            onEnd={(ending, wasOpen) => change({ ending: ending ?? { ok: false, message: wasOpen ? LOST : REFUSED } })}
          />
        </Suspense>
      ) : (
        <EmptyState icon={SquareTerminal} title="Run commands in this pod" action={start}>
          An open shell keeps the tenant cluster awake. The audit log records that you started it, but not what you
          type.
        </EmptyState>
      )}
      <CodeBlock label="CLI equivalent" code={kubectl(subject, ['exec', '-it', '-c', container?.name], ['sh'])} />
    </Stack>
  );
}
