import { Text } from '@mantine/core';
import { Boxes, Gauge } from 'lucide-react';
import type { ListState } from '@/api/collection';
import { objectKey, type Tenant } from '@/api/resources';
import { Age } from '@/components/Age';
import { AppLink, PlainLink } from '@/components/AppLink';
import { Badge, TENANT_STATE_STYLES, TenantStatus } from '@/components/Badge';
import { Card } from '@/components/Page';
import { EmptyState, ErrorState, Loading } from '@/components/states';
import { UsageBar } from '@/components/UsageBar';
import { countBy } from '@/lib/count';
import { plural } from '@/lib/format';
import { paths, withSearch } from '@/lib/paths';
import { projectOf, TENANT_STATES, tenantState } from '@/lib/tenant';
import { formatAmount } from '../projects/quotas';
import { useQuotaUsage } from '../projects/quotaUsage';
import type { RegionsSummary } from '../regions/health';
import classes from './overview.module.css';

const MAX_ROWS = 6;

/** The number of tenant clusters in each state. Each links to the filtered list. */
export function TenantStates({ list: { items, loading, error } }: { list: ListState<Tenant> }) {
  const counts = countBy(items, tenantState);
  const tiles = [
    { label: 'Tenant clusters', count: items.length, to: '/tenants', icon: Boxes, tone: 'neutral' },
    ...TENANT_STATES.filter((status) => status !== 'Unknown' || counts.has(status)).map((status) => ({
      label: status,
      count: counts.get(status) ?? 0,
      to: withSearch('/tenants', { status }),
      ...TENANT_STATE_STYLES[status],
    })),
  ];
  return (
    <nav aria-label="Tenant clusters by state" className={classes.states} aria-busy={loading}>
      {tiles.map(({ label, count, to, icon: Icon, tone }) => (
        <PlainLink key={label} to={to} data-tone={count > 0 ? tone : 'neutral'}>
          <span>
            <Icon size={14} aria-hidden /> {label}
          </span>
          <strong data-zero={count === 0 || undefined}>{loading || error ? '–' : count.toLocaleString('en')}</strong>
        </PlainLink>
      ))}
    </nav>
  );
}

export function RegionHealth({ summary, error }: { summary?: RegionsSummary; error?: Error }) {
  return (
    <Card title="Regions" description={summary?.headline} flush actions={<AppLink to="/regions">Details</AppLink>}>
      {!summary && (error ? <ErrorState error={error} /> : <Loading />)}
      <ul className={classes.rows}>
        {summary?.regions.map(({ name, state, tone, servers, online, leads }) => (
          <li key={name}>
            <Text fw={500}>{name}</Text>
            <span className={classes.note}>
              {online} of {plural(servers.length, 'server')} online
              {leads.length > 0 && ` · leads ${leads.join(' and ')}`}
            </span>
            <Badge tone={tone}>{state}</Badge>
          </li>
        ))}
      </ul>
    </Card>
  );
}

/** The limits that are closest to being reached. */
export function QuotaPressure() {
  const { items, loading, error } = useQuotaUsage();
  const fullest = items.toSorted((a, b) => b.fraction - a.fraction).slice(0, MAX_ROWS);

  return (
    <Card title="Quota pressure" flush actions={<AppLink to="/projects">Projects</AppLink>}>
      {loading && <Loading />}
      {error && <ErrorState error={error} />}
      {!loading && !error && fullest.length === 0 && (
        <EmptyState icon={Gauge} title="No quotas">
          A project's Quotas tab limits its tenant clusters, CPU, memory and GPUs.
        </EmptyState>
      )}
      <ul className={classes.rows}>
        {fullest.map(({ project, resource, label, used, limit, fraction, owner }) => {
          const subject = owner ? `${label} of ${owner.user ?? `team ${owner.team}`}` : label;
          return (
            <li key={`${project}/${subject}`}>
              <AppLink to={paths.project(project, 'quotas')} c="inherit" fw={500}>
                {project}
              </AppLink>
              <span className={classes.note}>{subject}</span>
              <span className={classes.figure}>
                {formatAmount(resource, used)} / {formatAmount(resource, limit)}
              </span>
              <div className={classes.bar}>
                <UsageBar ratio={fraction} label={`${subject} in ${project}`} />
              </div>
            </li>
          );
        })}
      </ul>
    </Card>
  );
}

/** Recent activity for users who may not read the audit log: the tenant clusters that were used last. */
export function RecentTenants({ list: { items, loading } }: { list: ListState<Tenant> }) {
  const lastUse = ({ status, metadata }: Tenant) => status?.sleep?.lastActivity ?? metadata.creationTimestamp ?? '';
  const latest = items.toSorted((a, b) => (lastUse(a) < lastUse(b) ? 1 : -1)).slice(0, MAX_ROWS);

  return (
    <Card title="Recent activity" flush actions={<AppLink to="/tenants">Tenant clusters</AppLink>}>
      {loading && <Loading />}
      {!loading && latest.length === 0 && (
        <EmptyState icon={Boxes} title="No tenant clusters yet">
          Create one to get a Kubernetes cluster of your own.
        </EmptyState>
      )}
      <ul className={classes.rows}>
        {latest.map((tenant) => (
          <li key={objectKey(tenant)}>
            <AppLink to={paths.tenant(projectOf(tenant), tenant.metadata.name)} c="inherit" fw={500}>
              {tenant.metadata.name}
            </AppLink>
            <span className={classes.note}>
              {projectOf(tenant)} · {tenant.status?.sleep?.lastActivity ? 'used' : 'created'}{' '}
              <Age time={lastUse(tenant)} relative />
            </span>
            <TenantStatus tenant={tenant} />
          </li>
        ))}
      </ul>
    </Card>
  );
}
