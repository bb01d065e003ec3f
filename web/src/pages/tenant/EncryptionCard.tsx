import { Group, Stack } from '@mantine/core';
import { TENANTS, type Tenant } from '@/api/resources';
import { runCommand } from '@/api/write';
import { ActionButton } from '@/components/actions';
import { Age } from '@/components/Age';
import { confirm } from '@/components/ConfirmDialog';
import { Card, Facts, type Fact } from '@/components/Page';
import { tenantAction, tenantCommand, terminatingReason } from './tenant';

/** Describes the rotation that is requested or in progress, if there is one. */
function rotation({ status }: Tenant): string | false {
  const { phase, message } = status?.keyRotation ?? {};
  // The later phases concern only the credentials.
  if (phase === 'Distributing' || phase === 'Activating' || phase === 'Rewriting') return `${phase}: ${message}`;

  const request = status?.encryption?.request ?? 0;
  return (status?.requestedKeyRotation ?? 0) > request && 'Rotation requested';
}

/** The key with which a tenant cluster encrypts its Secrets. */
export function EncryptionCard({ tenant }: { tenant: Tenant }) {
  const encryption = tenant.status?.encryption;
  if (!encryption?.key) return null;

  const progress = rotation(tenant);
  const facts: Fact[] = [
    ['Secrets', progress || 'Encrypted at rest'],
    ['Key', encryption.key],
    ['Key age', <Age key="age" time={encryption.keyCreatedAt} />],
  ];

  const ask = () =>
    confirm({
      title: `Rotate the encryption key of ${tenant.metadata.name}?`,
      body: 'All Secrets are encrypted again. Open watches and terminals are disconnected. Earlier snapshots can still be restored.',
      action: 'Rotate',
      cli: tenantCommand('encryption rotate', tenant),
      run: () => runCommand(TENANTS, tenant, 'rotateencryptionkey'),
    });
  const blocker = terminatingReason(tenant) || (progress !== false && 'A rotation is in progress.');

  return (
    <Card title="Encryption">
      <Stack>
        <Facts facts={facts} />
        <Group>
          <ActionButton
            variant="default"
            requires={tenantAction('patch', tenant)}
            disabledReason={blocker}
            onClick={ask}
          >
            Rotate key
          </ActionButton>
        </Group>
      </Stack>
    </Card>
  );
}
