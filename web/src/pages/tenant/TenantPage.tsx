import { lazy } from 'react';
import { useObject } from '@/api/live';
import { TENANTS, type Tenant } from '@/api/resources';
import { Badge, TenantStatus } from '@/components/Badge';
import { CutOffNotice } from '@/components/CutOffNotice';
import { NodesNotice } from '@/components/NodesNotice';
import { ObjectPage, Page, PageTabs, type Fact, type Tab } from '@/components/Page';
import { RestoreNotice } from '@/components/RestoreNotice';
import { excerpt } from '@/lib/format';
import { useRouteParams } from '@/lib/navigation';
import { withSearch } from '@/lib/paths';
import { isExternal, projectNamespace, projectOf, runtimeOf, usesHostNodes } from '@/lib/tenant';
import { ConfigurationTab } from './ConfigurationTab';
import { HeaderActions, headerFacts, NotLive } from './header';
import { OverviewTab } from './OverviewTab';
import { SharingTab } from './SharingTab';
import { SleepTab } from './SleepTab';
import { tenantPath } from './tenant';
import { UpgradeTab } from './UpgradeTab';

const AppsTab = lazy(async () => ({ default: (await import('../apps/InstalledApps')).InstalledApps }));
const WorkloadsTab = lazy(async () => ({ default: (await import('../workloads/WorkloadsTab')).WorkloadsTab }));
const LoadTab = lazy(async () => ({ default: (await import('../load/LoadTab')).LoadTab }));
const NodesTab = lazy(async () => ({ default: (await import('../nodes/NodesTab')).NodesTab }));
const PlacementTab = lazy(async () => ({ default: (await import('./PlacementTab')).PlacementTab }));
const SnapshotsTab = lazy(async () => ({ default: (await import('../snapshots/SnapshotsTab')).SnapshotsTab }));
const LogsTab = lazy(async () => ({ default: (await import('../workloads/ControlPlaneLogsTab')).ControlPlaneLogsTab }));

export default function TenantPage() {
  const { project = '', name = '' } = useRouteParams();
  const state = useObject(TENANTS, name, { namespace: projectNamespace(project), query: { extended: true } });
  const breadcrumbs = [
    { label: 'Tenant clusters', to: '/tenants' },
    { label: project, to: withSearch('/tenants', { project }) },
  ];

  return (
    <ObjectPage state={state} title={name} breadcrumbs={breadcrumbs}>
      {(tenant) => (
        <Page
          title={name}
          breadcrumbs={breadcrumbs}
          badge={<Status tenant={tenant} />}
          description={excerpt([tenant.spec?.displayName, tenant.spec?.description].filter(Boolean).join(' · '))}
          actions={<HeaderActions tenant={tenant} />}
          facts={facts(tenant)}
        >
          {state.unwatched && <NotLive tenant={tenant} />}
          <CutOffNotice tenants={[tenant]} />
          <RestoreNotice tenants={[tenant]} />
          <NodesNotice tenant={tenant} />
          <PageTabs base={tenantPath(tenant)} tabs={tabs(tenant)} />
        </Page>
      )}
    </ObjectPage>
  );
}

function tabs(tenant: Tenant): Tab[] {
  const isManaged = !isExternal(tenant);
  const target = { kind: 'virtualCluster', project: projectOf(tenant), name: tenant.metadata.name } as const;
  return [
    { id: 'overview', label: 'Overview', content: <OverviewTab tenant={tenant} /> },
    { id: 'workloads', label: 'Workloads', content: <WorkloadsTab tenant={tenant} /> },
    {
      id: 'load',
      label: 'Load',
      content: <LoadTab key={tenant.metadata.uid} project={target.project} tenant={target.name} />,
    },
    isManaged && { id: 'apps', label: 'Apps', content: <AppsTab target={target} /> },
    !usesHostNodes(tenant) && { id: 'nodes', label: 'Nodes', content: <NodesTab tenant={tenant} /> },
    isManaged && { id: 'logs', label: 'Logs', content: <LogsTab tenant={tenant} /> },
    { id: 'configuration', label: 'Configuration', content: <ConfigurationTab tenant={tenant} /> },
    isManaged && { id: 'upgrade', label: 'Upgrade', content: <UpgradeTab tenant={tenant} /> },
    isManaged && { id: 'snapshots', label: 'Snapshots', content: <SnapshotsTab tenant={tenant} /> },
    isManaged && { id: 'placement', label: 'Placement', content: <PlacementTab tenant={tenant} /> },
    isManaged && { id: 'sleep', label: 'Sleep', content: <SleepTab tenant={tenant} /> },
    { id: 'sharing', label: 'Sharing', content: <SharingTab tenant={tenant} /> },
  ].filter((tab) => tab !== false);
}

function facts(tenant: Tenant): Fact[] {
  const { status } = tenant;
  const change = (...versions: (string | undefined)[]) => [...new Set(versions)].filter(Boolean).join(' → ');
  const own: Fact[] = [['Kubernetes', change(status?.kubernetesVersion, status?.targetKubernetesVersion)]];
  if (!isExternal(tenant)) own.push(['Runtime', runtimeOf(tenant)]);
  if (status?.replicas) own.push(['Up-to-date replicas', `${status.readyReplicas ?? 0} of ${status.replicas} ready`]);
  if (status?.helm) own.push(['vCluster', change(status.helm.chartVersion, status.helm.targetChartVersion)]);
  return headerFacts(tenant, own, ['Region', status?.placement?.region]);
}

function Status({ tenant }: { tenant: Tenant }) {
  return (
    <>
      <TenantStatus tenant={tenant} />
      {isExternal(tenant) && (
        <Badge hint="This vCluster was installed by other means. Hanse does not configure, upgrade or stop it.">
          External
        </Badge>
      )}
    </>
  );
}
