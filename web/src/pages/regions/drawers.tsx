import { Drawer, NumberInput, Stack, Text, TextInput } from '@mantine/core';
import { REGIONS, type Cluster, type Region } from '@/api/resources';
import { CodeBlock } from '@/components/CodeBlock';
import { Conditions } from '@/components/Conditions';
import { ObjectForm } from '@/components/editor/ObjectForm';
import { useEditor } from '@/components/editor/useEditor';
import { Card, Facts, type Fact } from '@/components/Page';
import { Notice } from '@/components/states';
import { command } from '@/lib/format';
import { clustersIn } from '../clusters/cluster';
import { ClusterLinks } from '../clusters/ClusterLinks';
import type { Quorum, RegionHealth, ServerHealth } from './health';
import { formatRoundTrip } from './links';
import { ServerStatus, StateBadge } from './ServerStatus';
import { GroupsTable, peerAddress } from './tables';

export function ServerDrawer({ server: health, onClose }: { server: ServerHealth; onClose: () => void }) {
  const { spec, status } = health.server;
  const facts: Fact[] = [
    ['Status', <ServerStatus key="status" server={health} />],
    ['Region', health.region],
    ['Role', health.role],
    ['Raft ID', spec?.id],
    ['Version', status?.version],
    ['Gateway', spec?.gateway],
    ['Peer address', peerAddress(health.server)],
    ['Tunnel address', spec?.tunnel],
    ['Connected agents', status?.agents && <ClusterLinks names={status.agents} />],
  ];
  const roundTrips = (status?.roundTrips ?? []).map(({ server = '', microseconds = 0 }): Fact => [
    server,
    formatRoundTrip(microseconds),
  ]);

  return (
    <Drawer opened onClose={onClose} title={`Server ${health.name}`} size="min(560px, 92vw)">
      <Stack>
        {status?.differingSettings && (
          <Notice tone="warning" title={`Settings differ: ${status.differingSettings.join(', ')}`}>
            Use the same values in every server.toml, and restart the servers that changed.
          </Notice>
        )}
        <Facts facts={facts} />
        {status?.groups && (
          <Card title="Raft groups" flush>
            <GroupsTable server={health} />
          </Card>
        )}
        {roundTrips.length > 0 && (
          <Card title="Round-trip times">
            <Facts facts={roundTrips} />
          </Card>
        )}
        <Card title="Remove this server">
          <Text c="dimmed" mb="xs">
            Removal is permanent. Take the server out of external load balancers first, and destroy its disk afterwards.
            All tenant clusters get new keys, and their earlier tokens and certificates work for another 30 days.
          </Text>
          <CodeBlock label="removal command" code={command('hanse', 'server', 'remove', health.name)} />
        </Card>
      </Stack>
    </Drawer>
  );
}

interface RegionDrawerProps {
  health: RegionHealth;
  region: Region;
  quorum: Quorum;
  clusters?: Cluster[];
  onClose: () => void;
}

export function RegionDrawer({ health, region, quorum, clusters, onClose }: RegionDrawerProps) {
  const editor = useEditor(REGIONS, region);

  const hosted = clustersIn(clusters ?? [], health.name).map(({ metadata }) => metadata.name);
  const outcome = quorum.criticalRegions.includes(health.name) ? 'Writes stop' : 'The quorum holds';
  const facts: Fact[] = [
    ['Status', <StateBadge key="status" state={health.state} tone={health.tone} />],
    ['Servers', health.servers.map(({ name }) => name).join(', ')],
    ['Leads', health.servers.flatMap(({ leadsAll }) => leadsAll).join(', ')],
    ['Connected clusters', hosted.length > 0 && <ClusterLinks names={hosted} />],
    ['If it fails now', quorum.held && health.online > 0 && outcome],
  ];

  const close = () => {
    if (!editor.dirty || confirm('Discard your unsaved changes?')) onClose();
  };

  return (
    <Drawer opened onClose={close} title={`Region ${health.name}`} size="min(860px, 92vw)">
      <Stack>
        <Facts facts={facts} />
        {health.state !== 'Healthy' && (
          <Card title="If its machines are lost for good" description="The command shows what is lost, and asks.">
            <CodeBlock label="replace command" code={command('hanse', 'region', 'replace', health.name)} />
          </Card>
        )}
        <Card title="Conditions" flush>
          <Conditions conditions={region.status?.conditions} />
        </Card>
        <Card title="Settings">
          <ObjectForm editor={editor}>
            <TextInput label="Display name" placeholder={health.name} {...editor.text('spec.displayName')} />
            <NumberInput
              label="Autonomy in seconds"
              description="While the region is cut off, credentials work this long for its regional tenant clusters, even if revoked."
              allowNegative={false}
              allowDecimal={false}
              value={editor.draft.spec?.autonomySeconds ?? ''}
              error={editor.errorAt('spec.autonomySeconds')}
              onChange={(value) => editor.set('spec.autonomySeconds', Number(value) || undefined)}
            />
          </ObjectForm>
        </Card>
      </Stack>
    </Drawer>
  );
}
