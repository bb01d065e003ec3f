import { CircleArrowUp, MapPin, Unplug } from 'lucide-react';
import type { Cluster, Tenant } from '@/api/resources';
import { Age } from '@/components/Age';
import { Badge, TenantStatus } from '@/components/Badge';
import { Owner } from '@/components/Owner';
import type { Column } from '@/components/table/DataTable';
import { hostOf, isExternal, outdatedReason, projectOf, runtimeOf, tenantState } from '@/lib/tenant';
import { CLUSTER_REGION, details, freshness, REQUESTED_REGION, templateVersion } from './rows';
import classes from './tenants.module.css';

/** Returns the columns of the table. `clusters` is empty for those who may not list connected clusters. */
export function tenantColumns(clusters: Cluster[], isWide: boolean): Column<Tenant>[] {
  const byName = new Map(clusters.map((cluster) => [cluster.metadata.name, cluster]));
  const clusterOf = (tenant: Tenant) => byName.get(hostOf(tenant) ?? '');
  return [
    { id: 'name', header: 'Name', width: isWide ? 160 : undefined, value: (tenant) => tenant.metadata.name },
    {
      id: 'status',
      header: 'Status',
      width: 134,
      facet: true,
      value: tenantState,
      cell: (tenant) => <TenantStatus tenant={tenant} />,
    },
    { id: 'project', header: 'Project', width: isWide ? 104 : 94, facet: true, value: projectOf },
    {
      id: 'owner',
      header: 'Owner',
      width: isWide ? 100 : 92,
      facet: true,
      value: ({ spec }) => spec?.owner?.user || spec?.owner?.team,
      cell: ({ spec }) => <Owner owner={spec?.owner} />,
    },
    {
      id: 'template',
      header: 'Template',
      width: isWide ? 236 : 172,
      facet: true,
      value: ({ spec }) => spec?.templateRef?.name,
      cell: (tenant) =>
        isExternal(tenant) ? (
          <Badge>External</Badge>
        ) : (
          tenant.spec?.templateRef?.name && <TemplateCell tenant={tenant} />
        ),
    },
    { id: 'version', header: 'Version', hidden: true, facet: true, value: freshness },
    { id: 'runtime', header: 'Runtime', hidden: true, facet: true, value: runtimeOf },
    {
      id: 'cluster',
      header: 'Placement',
      width: isWide ? 96 : 88,
      facet: true,
      value: (tenant) => hostOf(tenant) || 'Not placed',
      cell: (tenant) => <PlacementCell tenant={tenant} host={clusterOf(tenant)} />,
    },
    {
      id: 'search',
      header: 'Search',
      hidden: true,
      value: (tenant) => `${templateVersion(tenant) ?? ''} ${regionOf(tenant, clusterOf(tenant)) ?? ''}`,
    },
    {
      id: 'details',
      header: 'Details',
      wideOnly: true,
      value: details,
      cell: (tenant) => <Details text={details(tenant)} />,
    },
    {
      id: 'age',
      header: 'Age',
      width: 50,
      align: 'right',
      wideOnly: true,
      unsearchable: true,
      value: ({ metadata }) => -Date.parse(metadata.creationTimestamp ?? ''),
      cell: ({ metadata }) => <Age time={metadata.creationTimestamp} />,
    },
  ];
}

function regionOf(tenant: Tenant, host: Cluster | undefined): string | undefined {
  const current = tenant.status?.placement?.region || host?.metadata.annotations?.[CLUSTER_REGION];
  return current ?? tenant.metadata.annotations?.[REQUESTED_REGION];
}

function TemplateCell({ tenant }: { tenant: Tenant }) {
  const name = tenant.spec?.templateRef?.name;
  const outdated = outdatedReason(tenant);
  return (
    <div className={classes.template}>
      <span title={name}>{name}</span> <span className={classes.muted}>{templateVersion(tenant)}</span>{' '}
      {outdated && (
        <Badge tone="warning" icon={CircleArrowUp} hint={outdated}>
          <span className={classes.wideText}>Outdated</span>
        </Badge>
      )}
    </div>
  );
}

function PlacementCell({ tenant, host }: { tenant: Tenant; host: Cluster | undefined }) {
  const cluster = hostOf(tenant);
  if (!cluster) return <span className={classes.muted}>Not placed</span>;
  if (host && !host.status?.online) {
    return (
      <Badge tone="danger" icon={Unplug} hint={`The connected cluster ${cluster} is offline.`}>
        {cluster} offline
      </Badge>
    );
  }
  const region = regionOf(tenant, host);
  return (
    <span className={classes.placement} title={`Connected cluster ${cluster}${region ? ` in region ${region}` : ''}`}>
      <MapPin size={13} aria-hidden />
      {cluster} {region !== cluster && <span className={classes.muted}>{region}</span>}
    </span>
  );
}

function Details({ text }: { text: string | undefined }) {
  return (
    <span className={classes.muted} title={text}>
      {text}
    </span>
  );
}
