import { Plus } from 'lucide-react';
import { useMemo } from 'react';
import { useList } from '@/api/live';
import { AUDIT_EVENTS, CLUSTERS, REGIONS, SERVERS, STORE_GROUPS, TENANTS, type Resource } from '@/api/resources';
import { useCan } from '@/api/session';
import { AppLink, LinkButton } from '@/components/AppLink';
import { Card, Page } from '@/components/Page';
import { paths } from '@/lib/paths';
import { RecentActivity } from '../audit/RecentActivity';
import { UsageCard } from '../cost/UsageCard';
import { useDiagnostics } from '../operations/useDiagnostics';
import { Invitations } from '../projects/Invitations';
import { summarizeRegions } from '../regions/health';
import { useOwnProblems } from '../workloads/useCensus';
import { AttentionCard } from './AttentionCard';
import { QuotaPressure, RecentTenants, RegionHealth, TenantStates } from './cards';
import classes from './overview.module.css';

function useCanList(resource: Resource): boolean {
  return useCan({ verb: 'list', resource }).allowed;
}

export default function OverviewPage() {
  const tenants = useList(TENANTS);
  const seesServers = useCanList(SERVERS);
  const servers = useList(SERVERS, { enabled: seesServers });
  const regions = useList(REGIONS, { enabled: seesServers });
  const groups = useList(STORE_GROUPS, { enabled: useCanList(STORE_GROUPS) });
  const seesClusters = useCanList(CLUSTERS);
  const clusters = useList(CLUSTERS, { enabled: seesClusters });
  const seesAudit = useCanList(AUDIT_EVENTS);
  const inside = useOwnProblems(tenants.items);
  const diagnostics = useDiagnostics();
  const summary = useMemo(
    () => (servers.items.length > 0 ? summarizeRegions(servers.items, regions.items, groups.items) : undefined),
    [servers.items, regions.items, groups.items],
  );

  const create = (
    <LinkButton to={paths.newTenant()} leftSection={<Plus size={14} />}>
      Create tenant cluster
    </LinkButton>
  );

  return (
    <Page title="Overview" actions={create}>
      <AttentionCard
        fleet={{
          tenants: tenants.items,
          clusters: clusters.items,
          faults: summary?.problems ?? [],
          findings: diagnostics.data?.findings ?? [],
          inside,
        }}
        loading={tenants.loading || clusters.loading || servers.loading}
        error={tenants.error ?? clusters.error ?? servers.error}
      />
      <Invitations />
      <TenantStates list={tenants} />
      <div className={classes.columns}>
        <div>
          {seesAudit ? (
            <Card title="Recent activity" flush actions={<AppLink to="/audit">Audit log</AppLink>}>
              <RecentActivity limit={8} />
            </Card>
          ) : (
            <RecentTenants list={tenants} />
          )}
        </div>
        <div>
          {seesServers && <RegionHealth summary={summary} error={servers.error} />}
          <QuotaPressure />
        </div>
      </div>
      <UsageCard />
    </Page>
  );
}
