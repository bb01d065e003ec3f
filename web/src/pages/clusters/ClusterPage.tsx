import { Group, Stack } from '@mantine/core';
import { CircleCheck, CircleDashed } from 'lucide-react';
import { useMemo } from 'react';
import { useList, useObject } from '@/api/live';
import { CLUSTERS, SERVERS, TENANTS, type Cluster } from '@/api/resources';
import { ActionButton, MoreMenu } from '@/components/actions';
import { Age } from '@/components/Age';
import { AppLink } from '@/components/AppLink';
import { Badge } from '@/components/Badge';
import { Conditions, Feed, FeedItem, ObjectEvents } from '@/components/Conditions';
import { ObjectForm } from '@/components/editor/ObjectForm';
import { useEditor } from '@/components/editor/useEditor';
import { Card, Facts, ObjectPage, Page, PageTabs, type Fact, type Tab } from '@/components/Page';
import { Owner } from '@/components/Owner';
import { ErrorState, Loading, Notice } from '@/components/states';
import { sentence } from '@/lib/format';
import { useGo, useRouteParams, useSearchParams } from '@/lib/navigation';
import { paths, withSearch } from '@/lib/paths';
import { InstalledApps } from '../apps/InstalledApps';
import { SpaceTable } from '../spaces/SpaceTable';
import { TenantTable } from '../tenants/TenantTable';
import { ClusterMenuItems } from './actions';
import { AdoptDialog } from './AdoptDialog';
import {
  clusterState,
  connectedSince,
  countTenants,
  enrolmentProblem,
  isKubernetes,
  lastTransition,
  regionOf,
  runtimesOf,
} from './cluster';
import { ClusterFields } from './ClusterFields';
import classes from './clusters.module.css';
import { ClusterStatus } from './ClusterStatus';
import { EnrolDialog } from './EnrolDialog';

const BREADCRUMBS = [{ label: 'Connected clusters', to: '/clusters' }];

export default function ClusterPage() {
  const { name = '' } = useRouteParams();
  return (
    <ObjectPage state={useObject(CLUSTERS, name)} title={name} breadcrumbs={BREADCRUMBS}>
      {(cluster) => <Loaded key={cluster.metadata.uid} cluster={cluster} />}
    </ObjectPage>
  );
}

function headerFacts(cluster: Cluster): Fact[] {
  const region = regionOf(cluster);
  return [
    ['Region', region && <AppLink to={withSearch('/regions', { region })}>{region}</AppLink>],
    ['Runtime', runtimesOf(cluster).join(', ')],
    ['Kubernetes', cluster.status?.defaultKubernetesVersion],
    ['Agent version', cluster.status?.agentVersion],
    ['Agent connected', <Age key="since" time={connectedSince(cluster)} relative />],
  ];
}

function kubernetesTabs(name: string): Tab[] {
  return [
    { id: 'spaces', label: 'Spaces', content: <SpaceTable cluster={name} /> },
    { id: 'apps', label: 'Apps', content: <InstalledApps target={{ kind: 'cluster', name }} /> },
  ];
}

function Loaded({ cluster }: { cluster: Cluster }) {
  const { name } = cluster.metadata;
  const go = useGo();
  const [params, update] = useSearchParams();
  const filter = useMemo(() => ({ cluster: name }), [name]);
  const tenants = useList(TENANTS);
  const count = tenants.loading || tenants.error ? undefined : (countTenants(tenants.items).get(name) ?? 0);

  return (
    <Page
      title={name}
      breadcrumbs={BREADCRUMBS}
      badge={<ClusterStatus cluster={cluster} />}
      description={[cluster.spec?.displayName, cluster.spec?.description].filter(Boolean).join(' · ')}
      facts={headerFacts(cluster)}
      actions={
        <MoreMenu bordered label={`Actions for ${name}`}>
          <ClusterMenuItems cluster={cluster} tenants={count} onDeleted={() => go('/clusters')} />
        </MoreMenu>
      }
    >
      <AgentNotice cluster={cluster} onEnrol={() => update({ enrol: 'true' }, { push: true })} />
      <PageTabs
        base={paths.cluster(name)}
        tabs={[
          { id: 'overview', label: 'Overview', content: <Overview cluster={cluster} /> },
          { id: 'tenants', label: 'Tenant clusters', count, content: <TenantTable filter={filter} /> },
          ...(isKubernetes(cluster) ? kubernetesTabs(name) : []),
          { id: 'settings', label: 'Settings', content: <Settings cluster={cluster} /> },
        ]}
      />
      {params.adopt && <AdoptDialog cluster={cluster} onClose={() => update({ adopt: undefined })} />}
      {params.enrol && <EnrolDialog cluster={cluster} onClose={() => update({ enrol: undefined })} />}
    </Page>
  );
}

/** Says why the cluster has no agent, and what to do. */
function AgentNotice({ cluster, onEnrol }: { cluster: Cluster; onEnrol: () => void }) {
  const state = clusterState(cluster);
  if (state === 'Connected') return null;

  if (state === 'Offline') {
    return (
      <Notice tone="danger" title="The agent is not connected">
        It was lost <Age time={lastTransition(cluster)} relative />.{' '}
        {isKubernetes(cluster) ? (
          <>
            To find out why, run <code>hanse cluster get {cluster.metadata.name} --kube-context CONTEXT</code>.
          </>
        ) : (
          'Start it on its host, or restore its network.'
        )}
      </Notice>
    );
  }

  const problem = enrolmentProblem(cluster);
  const requires = { verb: 'create', resource: CLUSTERS, name: cluster.metadata.name, subresource: 'enrolmenttoken' };
  return (
    <Notice
      tone={problem || state === 'Revoked' ? 'warning' : 'info'}
      title={state === 'Revoked' ? 'The agent was revoked' : 'No agent has connected yet'}
      action={
        <ActionButton variant="default" requires={requires} onClick={onEnrol}>
          Enrol agent
        </ActionButton>
      }
    >
      {problem ? sentence(problem) : 'Tenant clusters can run here once an agent has enrolled with a new token.'}
    </Notice>
  );
}

function Overview({ cluster }: { cluster: Cluster }) {
  const { metadata, spec, status } = cluster;
  const versions = status?.kubernetesVersions && (
    <Group gap={6}>
      {status.kubernetesVersions.map((version) => (
        <Badge key={version} tone={version === status.defaultKubernetesVersion ? 'info' : 'neutral'}>
          {version === status.defaultKubernetesVersion ? `${version} (default)` : version}
        </Badge>
      ))}
    </Group>
  );

  const facts: Fact[] = [];
  if (status?.reason) facts.push(['Reason', [status.reason, status.message].filter(Boolean).join(': ')]);
  if (status?.defaultChartVersion) facts.push(['Default vCluster version', status.defaultChartVersion]);
  facts.push(['Kubernetes versions', versions]);
  if (status?.pod) facts.push(['With private nodes', status.pod.kubernetesVersions?.join(', ')]);
  for (const { version, message } of status?.kubernetesDownloads ?? []) {
    if (message) facts.push([`Download of ${version}`, message]);
  }
  facts.push(
    ['New tenant clusters', spec?.unusable ? 'Not accepted' : 'Accepted'],
    ['Owner', <Owner key="owner" owner={spec?.owner} />],
    ['Created', <Age key="created" time={metadata.creationTimestamp} relative />],
  );

  return (
    <div className={classes.columns}>
      <Stack>
        <Card title="Details">
          <Facts facts={facts} />
        </Card>
        <Card title="Tunnels" description="The agent keeps one to every server." flush>
          <Tunnels cluster={metadata.name} />
        </Card>
      </Stack>
      <Stack>
        <Card title="Conditions" flush>
          <Conditions conditions={status?.conditions} />
        </Card>
        <Card title="Events" flush>
          <ObjectEvents object={cluster} />
        </Card>
      </Stack>
    </div>
  );
}

function Tunnels({ cluster }: { cluster: string }) {
  const { items, loading, error } = useList(SERVERS);
  if (loading) return <Loading />;
  if (error) return <ErrorState error={error} />;
  return (
    <Feed>
      {items.map(({ metadata: { name }, spec, status }) => {
        const open = status?.agents?.includes(cluster);
        const connection = open ? 'Connected' : 'Not connected';
        const state = status?.online ? connection : 'The server is offline';
        return (
          <FeedItem
            key={name}
            icon={open ? CircleCheck : CircleDashed}
            tone={open ? 'success' : 'neutral'}
            title={<AppLink to={withSearch('/regions', { server: name })}>{name}</AppLink>}
            note={[state, spec?.tunnel].filter(Boolean).join(' · ')}
          />
        );
      })}
    </Feed>
  );
}

function Settings({ cluster }: { cluster: Cluster }) {
  const editor = useEditor(CLUSTERS, cluster);
  return (
    <Card>
      <ObjectForm editor={editor}>
        <ClusterFields editor={editor} />
      </ObjectForm>
    </Card>
  );
}
