import { Group, Stack, Text } from '@mantine/core';
import { GitBranch } from 'lucide-react';
import { useList } from '@/api/live';
import { TENANTS, type Project } from '@/api/resources';
import { AppLink } from '@/components/AppLink';
import { Badge } from '@/components/Badge';
import { Owner } from '@/components/Owner';
import { Card, Facts } from '@/components/Page';
import { EmptyState, ErrorNotice, Notice } from '@/components/states';
import { sentence } from '@/lib/format';
import { paths } from '@/lib/paths';
import { projectNamespace } from '@/lib/tenant';
import { VaultCard } from './VaultCard';
import { Webhooks } from './Webhooks';

/** Label of the tenant clusters that are registered with Argo CD. */
const IMPORT_LABEL = 'loft.sh/import-argocd=true';

export function IntegrationsTab({ project }: { project: Project }) {
  return (
    <>
      <Webhooks project={project} />
      <VaultCard project={project} />
      {project.spec?.argoCD?.enabled === true ? (
        <ArgoCd project={project} />
      ) : (
        <Card title="Argo CD" flush>
          <EmptyState icon={GitBranch} title="Argo CD is not enabled">
            To register tenant clusters with Argo CD, set <code>spec.argoCD</code> in the YAML under{' '}
            <AppLink to={paths.project(project.metadata.name, 'settings')} underline="always">
              Settings
            </AppLink>
            . The{' '}
            <AppLink to="/api-reference/management.loft.sh/projects?q=spec.argoCD" underline="always">
              reference
            </AppLink>{' '}
            lists its fields.
          </EmptyState>
        </Card>
      )}
    </>
  );
}

function ArgoCd({ project: { metadata, spec, status } }: { project: Project }) {
  const { cluster, virtualClusterInstance: tenant, namespace, sso, project } = spec?.argoCD ?? {};
  const labelled = useList(TENANTS, {
    namespace: projectNamespace(metadata.name),
    query: { labelSelector: IMPORT_LABEL },
  });

  const synced = status?.conditions?.find(({ type }) => type === 'ArgoCDSynced');
  const isSynced = synced?.status === 'True';
  const tone = synced?.status === 'False' ? 'warning' : 'info';
  const links = labelled.items.map(({ metadata: { name } }) => (
    <AppLink key={name} to={paths.tenant(metadata.name, name)}>
      {name}
    </AppLink>
  ));

  return (
    <Card
      title="Argo CD"
      actions={
        isSynced ? (
          <Badge tone="success" hint={synced.message}>
            Synced
          </Badge>
        ) : (
          <Badge tone={tone}>Not synced</Badge>
        )
      }
    >
      <Stack>
        {!isSynced && synced?.message && <Notice tone={tone}>{sentence(synced.message)}</Notice>}
        <Facts
          facts={[
            ['Runs in', tenant ? `Tenant cluster ${tenant}` : `Connected cluster ${cluster}`],
            ['Namespace', String(namespace || 'argocd')],
            ['Login through Hanse', sso?.enabled ? sso.host : 'Off'],
            ['AppProject', project?.enabled ? metadata.name : 'Off'],
            ['Enabled by', <Owner key="owner" owner={status?.argoCD?.enabledBy} />],
            [
              'Labelled tenant clusters',
              links.length > 0 && (
                <Group key="links" gap="0 12px">
                  {links}
                </Group>
              ),
            ],
          ]}
        />
        <ErrorNotice error={labelled.error} />
        <Text c="dimmed">
          To register a tenant cluster, give it the label <code>{IMPORT_LABEL}</code>.
        </Text>
      </Stack>
    </Card>
  );
}
