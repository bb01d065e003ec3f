import { Box, Group, Text } from '@mantine/core';
import { PlugZap } from 'lucide-react';
import { runCommand } from '@/api/write';
import { ActionButton } from '@/components/actions';
import { Age } from '@/components/Age';
import { Checks } from '@/components/Checks';
import { CodeBlock } from '@/components/CodeBlock';
import classes from '@/components/components.module.css';
import { Card } from '@/components/Page';
import { plural } from '@/lib/format';
import { NODE_PROVIDERS, type NodeProvider } from '../kinds';

function summary({ metadata, status }: NodeProvider): string {
  const test = status?.lastTest;
  if (!test) return 'Checks the credentials, modules and permissions, without creating a machine.';
  if (test.observedGeneration !== metadata.generation) return 'The settings have changed since this test.';
  return test.checks?.some(({ result }) => result === 'Failed') ? 'The test failed.' : 'No check failed.';
}

/** Starts a connection test, and shows the latest one. */
export function ConnectionTest({ provider }: { provider: NodeProvider }) {
  const { metadata, status } = provider;
  const requested = status?.requestedTest;
  const isRunning = requested !== undefined && requested !== status?.lastTest?.request;
  const test = isRunning ? undefined : status?.lastTest;
  const passed = test?.checks?.filter(({ result }) => result === 'Passed') ?? [];
  const others = test?.checks?.filter(({ result }) => result !== 'Passed') ?? [];

  const start = () => runCommand(NODE_PROVIDERS, provider, 'test');
  return (
    <Card title="Connection test" flush>
      <Group justify="space-between" p="md">
        <Text role="status">
          {isRunning ? 'The test is running. It can take a few minutes.' : summary(provider)}{' '}
          {test && (
            <>
              Tested <Age time={test.time} relative />.
            </>
          )}
        </Text>
        <ActionButton
          variant="default"
          icon={PlugZap}
          loading={isRunning}
          requires={{ verb: 'patch', resource: NODE_PROVIDERS, name: metadata.name }}
          onClick={start}
        >
          Test connection
        </ActionButton>
      </Group>
      {others.length > 0 && <Checks checks={others} />}
      {passed.length > 0 && (
        <details className={classes.folded}>
          <summary>{plural(passed.length, 'check has', 'checks have')} passed</summary>
          <Checks checks={passed} />
        </details>
      )}
      {test?.log && (
        <Box p="md">
          <CodeBlock label="Provisioning log" code={test.log.join('\n')} />
        </Box>
      )}
    </Card>
  );
}
