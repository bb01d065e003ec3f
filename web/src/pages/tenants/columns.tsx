import { CircleArrowUp, MapPin, Unplug } from 'lucide-react';
import type { Cluster, Tenant } from '@/api/resources';
import { Age } from '@/components/Age';
import { Badge, TenantStatus } from '@/components/Badge';
import { Owner } from '@/components/Owner';
import type { Column } from '@/components/table/DataTable';
import { hostOf, isExternal, outdatedReason, projectOf, runtimeOf, tenantState } from '@/lib/tenant';
import { details, freshness, templateVersion } from './rows';
import classes from './tenants.module.css';

/** Widths of the window, in pixels, from which the table has more columns. */
export const BREAKPOINTS = [1200, 1400, 1600] as const;

const KUBERNETES: Column<Tenant> = {
  id: 'kubernetes',
  header: 'Kubernetes',
  width: 88,
  wideOnly: true,
  value: ({ status }) => status?.kubernetesVersion?.replace(/^v/, ''),
};

/** Returns a column of times, which sorts the latest first. */
function timeColumn(id: string, header: string, time: (tenant: Tenant) => string | undefined): Column<Tenant> {
  const value = (tenant: Tenant) => -Date.parse(time(tenant) ?? '') || undefined;
  const cell = (tenant: Tenant) => <Age time={time(tenant)} />;
  return { id, header, align: 'right', wideOnly: true, unsearchable: true, value, cell };
}

/**
 * Returns the columns of the table. `clusters` is empty for those who may not list connected clusters. `reached` is the
 * number of `BREAKPOINTS` that the window reaches.
 */
export function tenantColumns(clusters: Cluster[], reached: number): Column<Tenant>[] {
  const isWide = reached > 0;

  let templateWidth = 172;
  if (reached > 2) templateWidth = 236;
  else if (isWide) templateWidth = 196;

  const byName = new Map(clusters.map((cluster) => [cluster.metadata.name, cluster]));
  const clusterOf = (tenant: Tenant) => byName.get(hostOf(tenant) ?? '');

  return [
    { id: 'name', header: 'Name', width: reached > 1 ? 160 : undefined, value: (tenant) => tenant.metadata.name },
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
      width: templateWidth,
      facet: true,
      value: ({ spec }) => spec?.templateRef?.name,
      cell: (tenant) =>
        isExternal(tenant) ? (
          <Badge>External</Badge>
        ) : (
          tenant.spec?.templateRef?.name && <TemplateCell tenant={tenant} />
        ),
    },
    KUBERNETES,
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
      hidden: reached < 2,
      value: details,
      cell: (tenant) => <Details text={details(tenant)} />,
    },
    { ...timeColumn('used', 'Last used', ({ status }) => status?.sleep?.lastActivity), width: 84 },
    { ...timeColumn('age', 'Age', ({ metadata }) => metadata.creationTimestamp), width: 50, hidden: reached < 3 },
  ];
}

function regionOf(tenant: Tenant, host: Cluster | undefined): string | undefined {
  const current = tenant.status?.placement?.region || host?.spec?.region;
  return current ?? tenant.spec?.region;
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
