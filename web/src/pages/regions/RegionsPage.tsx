import { Globe, Plus } from 'lucide-react';
import { useMemo } from 'react';
import { connection } from '@/api/connection';
import { useList } from '@/api/live';
import { CLUSTERS, REGIONS, SERVERS, STORE_GROUPS, type Cluster } from '@/api/resources';
import { ActionButton } from '@/components/actions';
import { Card, Page } from '@/components/Page';
import { EmptyState, ErrorState, Loading, Notice } from '@/components/states';
import { useSearchParams } from '@/lib/navigation';
import { useStore } from '@/lib/store';
import { AddServerDialog } from './AddServerDialog';
import { DrainDialog, DrainNotice } from './DrainDialog';
import { RegionDrawer, ServerDrawer } from './drawers';
import { summarizeRegions, type RegionsSummary } from './health';
import { LeadersCard } from './LeadersCard';
import { QuorumCard } from './QuorumCard';
import classes from './regions.module.css';
import { StateBadge } from './ServerStatus';
import { StoreGroupsCard } from './StoreGroupsCard';
import { RegionsCard, ServersCard } from './tables';
import { Topology, type Selection } from './Topology';

export default function RegionsPage() {
  const servers = useList(SERVERS);
  const regions = useList(REGIONS);
  const clusterList = useList(CLUSTERS);
  const groups = useList(STORE_GROUPS);
  const summary = useMemo(
    () => summarizeRegions(servers.items, regions.items, groups.items),
    [servers.items, regions.items, groups.items],
  );
  const stale = useStore(connection).state === 'lost' || servers.stale;
  const [, update] = useSearchParams();

  const loading = servers.loading || regions.loading;
  if (loading || servers.error || servers.items.length === 0) {
    return <Page title="Regions">{loading ? <Loading /> : <Unavailable error={servers.error} />}</Page>;
  }

  const clusters = clusterList.loading || clusterList.error ? undefined : clusterList.items;
  const select = (selection: Selection) => update(selection, { push: true });

  return (
    <Page
      title="Regions"
      badge={<StateBadge state={stale ? 'Unknown' : summary.state} tone={stale ? 'neutral' : summary.tone} />}
      description={<span role="status">{stale ? 'This is the last known state.' : summary.headline}</span>}
      actions={
        <ActionButton
          variant="default"
          icon={Plus}
          requires={{ verb: 'create', resource: REGIONS, subresource: 'jointoken' }}
          onClick={() => update({ create: 'true' }, { push: true })}
        >
          Add server
        </ActionButton>
      }
    >
      {summary.problems.length > 0 && (
        <Notice tone={summary.tone}>{summary.problems.map(({ text }) => text).join(' ')}</Notice>
      )}
      {regions.items.map((region) => region.spec?.drain && <DrainNotice key={region.metadata.name} region={region} />)}
      <div className={classes.overview} data-stale={stale || undefined}>
        <Topology summary={summary} clusters={clusters} onSelect={select} />
        <QuorumCard summary={summary} />
        <LeadersCard summary={summary} />
      </div>
      <ServersCard servers={summary.servers} onSelect={select} />
      <StoreGroupsCard />
      <RegionsCard regions={summary.regions} onSelect={select} />
      <Dialogs summary={summary} clusters={clusters} />
    </Page>
  );
}

function Unavailable({ error }: { error: unknown }) {
  return (
    <Card>
      {error ? (
        <ErrorState error={error} />
      ) : (
        <EmptyState icon={Globe} title="No servers to show">
          Ask an administrator for permission to read servers and regions.
        </EmptyState>
      )}
    </Card>
  );
}

/** The dialog or drawer that the URL names. */
function Dialogs({ summary, clusters }: { summary: RegionsSummary; clusters?: Cluster[] }) {
  const [params, update] = useSearchParams();
  const close = () => update({ create: undefined, server: undefined, region: undefined, drain: undefined });

  const server = summary.servers.find(({ name }) => name === params.server);
  const health = summary.regions.find(({ name }) => name === params.region);
  const drained = summary.regions.find(({ name }) => name === params.drain)?.region;

  if (drained) return <DrainDialog key={params.drain} region={drained} onClose={close} />;
  if (params.create) return <AddServerDialog summary={summary} onClose={close} />;
  if (server) return <ServerDrawer server={server} onClose={close} />;
  if (!health?.region) return null;
  const props = { health, region: health.region, quorum: summary.quorum, clusters };
  return <RegionDrawer key={health.name} {...props} onClose={close} />;
}
