import { Group, Stack } from '@mantine/core';
import { TENANTS, type Tenant } from '@/api/resources';
import { runCommand } from '@/api/write';
import { ActionButton } from '@/components/actions';
import { Age } from '@/components/Age';
import { confirm } from '@/components/ConfirmDialog';
import { Card, Facts, type Fact } from '@/components/Page';
import { Notice } from '@/components/states';
import { sentence } from '@/lib/format';
import { tenantAction, tenantCommand, terminatingReason } from './tenant';

/** Describes the rotation that is requested or in progress, if there is one. */
function rotation({ status }: Tenant): string | false {
  if (status?.keyRotation) return `${status.keyRotation.phase}: ${status.keyRotation.message}`;

  const isRequested = (status?.requestedCredentials?.number ?? 0) > (status?.credentials?.request ?? 0);
  return (isRequested || !!status?.credentials?.compromise) && 'Waiting to start';
}

function askToRotate(tenant: Tenant, compromised: boolean): void {
  const { name } = tenant.metadata;
  const effects = [
    compromised
      ? 'Its service account tokens and client certificates stop working at the gateway at once.'
      : 'Its service account tokens and client certificates stop working when the rotation ends.',
    'Workloads keep running, and access keys keep working. Open watches and terminals are disconnected.',
    tenant.status?.helm && 'The pods of a vCluster must be restarted to get new tokens.',
  ];
  confirm({
    title: `Replace the CA and the keys of ${name}?`,
    body: effects.filter(Boolean).join(' '),
    action: 'Replace',
    danger: compromised,
    typeToConfirm: compromised ? name : undefined,
    cli: tenantCommand('tenant rotate-credentials', tenant, compromised && '--compromised'),
    run: () => runCommand(TENANTS, tenant, 'rotatecredentials', { compromised }),
  });
}

/** The CA of a tenant cluster, and the key that signs its service account tokens. */
export function CredentialsCard({ tenant }: { tenant: Tenant }) {
  const credentials = tenant.status?.credentials;
  if (!credentials) return null;

  const progress = rotation(tenant);
  const error = tenant.status?.keyRotation?.error;
  const facts: Fact[] = [
    ['Age', <Age key="age" time={credentials.createdAt} />],
    ['CA expires', credentials.caExpiresAt?.slice(0, 10)],
    ['Rotation', progress || 'None in progress'],
  ];
  const terminating = terminatingReason(tenant);

  return (
    <Card title="Credentials">
      <Stack>
        {credentials.compromise && (
          <Notice tone="warning">Its earlier tokens and certificates are rejected: {credentials.compromise}.</Notice>
        )}
        {error && <Notice tone="warning">{sentence(error)}</Notice>}
        <Facts facts={facts} />
        <Group>
          <ActionButton
            variant="default"
            requires={tenantAction('patch', tenant)}
            disabledReason={terminating || (progress !== false && 'A rotation is in progress.')}
            onClick={() => askToRotate(tenant, false)}
          >
            Replace credentials
          </ActionButton>
          <ActionButton
            variant="default"
            requires={tenantAction('patch', tenant)}
            disabledReason={terminating}
            onClick={() => askToRotate(tenant, true)}
          >
            Report a compromise
          </ActionButton>
        </Group>
      </Stack>
    </Card>
  );
}
