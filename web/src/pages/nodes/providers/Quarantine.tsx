import { Group, Stack, Text } from '@mantine/core';
import { runCommand } from '@/api/write';
import { ActionButton } from '@/components/actions';
import { Age } from '@/components/Age';
import { confirm } from '@/components/ConfirmDialog';
import { Card } from '@/components/Page';
import { command } from '@/lib/format';
import { NODE_PROVIDERS, type NodeProvider } from '../kinds';

/** The machines of a provider that were released with a fault. */
export function Quarantine({ provider }: { provider: NodeProvider }) {
  const { name } = provider.metadata;
  const machines = provider.status?.quarantined;
  if (!machines?.length) return null;

  const giveBack = (id: string, claimUID: string) =>
    confirm({
      title: 'Return this machine to service?',
      body: `The next claim may get ${id}. Repair and test it first.`,
      action: 'Return to service',
      cli: command('hanse', 'provider', 'return', name, id),
      run: () => runCommand(NODE_PROVIDERS, provider, 'returnmachines', { claimUIDs: [claimUID] }),
    });

  return (
    <Card title="Quarantined machines">
      <Stack>
        {machines.map(({ providerID = '', claimUID = '', nodeType, project, claim, fault, since }) => (
          <Group key={claimUID} justify="space-between">
            <Stack gap={2} flex={1} miw={200} style={{ overflowWrap: 'anywhere' }}>
              <Text fw={500}>{providerID}</Text>
              <Text>{fault}</Text>
              <Text size="xs" c="dimmed">
                {nodeType} · node {claim} of project {project} · <Age time={since} relative />
              </Text>
            </Stack>
            <ActionButton
              variant="default"
              requires={{ verb: 'patch', resource: NODE_PROVIDERS, name }}
              onClick={() => giveBack(providerID, claimUID)}
            >
              Return to service
            </ActionButton>
          </Group>
        ))}
      </Stack>
    </Card>
  );
}
