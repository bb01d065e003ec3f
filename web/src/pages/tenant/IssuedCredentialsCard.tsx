import { Group, Stack } from '@mantine/core';
import { TENANTS, type Tenant } from '@/api/resources';
import { runCommand } from '@/api/write';
import { ActionButton } from '@/components/actions';
import { confirm } from '@/components/ConfirmDialog';
import { Card, Facts, type Fact } from '@/components/Page';
import { Notice } from '@/components/states';
import { formatTime } from '@/lib/format';
import { tenantAction, tenantCommand, terminatingReason } from './tenant';

/** The cut-off time of the service account tokens and client certificates that a tenant cluster issues. */
export function IssuedCredentialsCard({ tenant }: { tenant: Tenant }) {
  if (tenant.spec?.external || tenant.spec?.adoption) return null;

  const { notBefore, reason, formerHolders = [] } = tenant.status?.issuedCredentials ?? {};
  const facts: Fact[] = [['Revoked', notBefore ? `All from before ${formatTime(notBefore)}` : 'None']];
  // The reason begins with the name of a user or a team, which must keep its case.
  if (reason) facts.push(['Cause', reason]);

  const ask = () =>
    confirm({
      title: `Revoke the tokens and certificates of ${tenant.metadata.name}?`,
      body: 'All of its service account tokens and client certificates stop working outside it, including those of CI systems. Tokens that are stored in Secrets never work there again. Pods, nodes, logins and access keys are not affected.',
      action: 'Revoke',
      cli: tenantCommand('tenant revoke-credentials', tenant),
      run: () => runCommand(TENANTS, tenant, 'revokecredentials'),
    });

  return (
    <Card title="Tokens and certificates">
      <Stack>
        {formerHolders.length > 0 && (
          <Notice tone="warning">
            {formerHolders.join(', ')} lost access, but may have tokens or certificates that still work.
          </Notice>
        )}
        <Facts facts={facts} />
        <Group>
          <ActionButton
            variant="default"
            requires={tenantAction('patch', tenant)}
            disabledReason={terminatingReason(tenant)}
            onClick={ask}
          >
            Revoke all
          </ActionButton>
        </Group>
      </Stack>
    </Card>
  );
}
