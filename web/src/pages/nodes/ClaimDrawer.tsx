import { Drawer, Group, Stack } from '@mantine/core';
import { useQuery } from '@tanstack/react-query';
import { useState } from 'react';
import { readText, send } from '@/api/client';
import { useObject } from '@/api/live';
import { objectPath } from '@/api/resources';
import { ActionButton } from '@/components/actions';
import { Age } from '@/components/Age';
import { AppLink } from '@/components/AppLink';
import { CodeBlock } from '@/components/CodeBlock';
import { Conditions, ObjectEvents } from '@/components/Conditions';
import { Card, Facts, type Fact } from '@/components/Page';
import { EmptyState, ErrorNotice, ErrorState, Loading, Notice } from '@/components/states';
import { excerpt, sentence } from '@/lib/format';
import { paths } from '@/lib/paths';
import { projectNamespace, projectOf } from '@/lib/tenant';
import { HourlyCost } from './HourlyCost';
import { NODE_CLAIMS, type NodeClaim } from './kinds';
import { CAPACITY_TYPE, claimPhase, claimType, countGpus, formatGpus, formatPairs, formatTaints, ZONE } from './model';
import { Phase } from './Phase';
import { PowerButtons } from './PowerButtons';
import { releaseControl } from './release';

/** Time between two reads of the provisioning log, which cannot be followed. */
const LOG_INTERVAL_MS = 3000;

/** A claim with its conditions, provisioning log and events. */
export function ClaimDrawer({ project, name, onClose }: { project: string; name: string; onClose: () => void }) {
  const { data, error } = useObject(NODE_CLAIMS, name, { namespace: projectNamespace(project) });
  const [existed, setExisted] = useState(false);
  if (data && !existed) setExisted(true);

  let body = <Loading />;
  if (data) body = <Claim claim={data} />;
  else if (existed && error?.code === 404) body = <EmptyState title="This node has been released" />;
  else if (error) body = <ErrorState error={error} />;

  return (
    <Drawer opened onClose={onClose} title={`Node ${name}`} size="min(760px, 92vw)">
      {body}
    </Drawer>
  );
}

function Claim({ claim }: { claim: NodeClaim }) {
  const { message, release, conditions } = claim.status ?? {};
  const phase = claimPhase(claim);

  return (
    <Stack>
      <Group justify="space-between">
        <Phase phase={phase} />
        <Group gap={8}>
          {!claim.spec?.vClusterRef && <PowerButtons claim={claim} />}
          <ActionButton variant="default" {...releaseControl(claim)}>
            Release
          </ActionButton>
        </Group>
      </Group>
      {message && <Notice tone={phase === 'Failed' ? 'danger' : 'info'}>{sentence(message)}</Notice>}
      {release?.message && release.message !== message && (
        <Notice tone="neutral" title={release.reason}>
          {sentence(release.message)}
        </Notice>
      )}
      <Card title="Details">
        <Facts facts={facts(claim).filter(([, value]) => value)} />
      </Card>
      <Card title="Conditions" flush>
        <Conditions conditions={conditions} />
      </Card>
      {claim.spec?.providerRef && (
        <Card title="Provisioning log">
          <Log claim={claim} />
        </Card>
      )}
      <Card title="Events" flush>
        <ObjectEvents object={claim} />
      </Card>
    </Stack>
  );
}

function facts(claim: NodeClaim): Fact[] {
  const { metadata, spec, status } = claim;
  const project = projectOf(claim);
  const tenant = spec?.vClusterRef;
  const machine = status?.allocation;
  const gpus = formatGpus(machine?.gpus, machine?.gpuModel);
  const deadline = status?.release?.deadline;
  const link = tenant && <AppLink to={paths.tenant(project, tenant, 'nodes')}>{tenant}</AppLink>;

  return [
    ['Display name', excerpt(spec?.displayName)],
    ['Project', project],
    ['Tenant cluster', link || 'None'],
    ['Pool', status?.pool],
    ['Gang', status?.gang],
    ['Node type', claimType(claim)],
    ['Profile', spec?.profileRef],
    ['GPUs', gpus && `${gpus}, ${countGpus(status?.requested)} requested by pods`],
    ['Resources', formatPairs(machine?.resources)],
    ['Location', [machine?.region, machine?.properties?.[ZONE]].filter(Boolean).join(' · ')],
    ['Capacity type', machine?.properties?.[CAPACITY_TYPE]],
    ['Cost', machine?.nodeType && <HourlyCost cost={machine.cost} />],
    ['Labels', excerpt(formatPairs(spec?.nodeLabels))],
    ['Taints', excerpt(formatTaints(spec?.taints))],
    ['Fault', status?.fault],
    ['Provider ID', status?.providerID],
    ['Addresses', status?.addresses?.join(', ')],
    ['Next attempt', status?.retryAt && <Age key="retry" time={status.retryAt} relative />],
    ['Drain deadline', deadline && <Age key="deadline" time={deadline} relative />],
    ['Created', <Age key="created" time={metadata.creationTimestamp} relative />],
  ];
}

function showLatestLines(element: HTMLElement | null): void {
  const log = element?.querySelector('pre');
  log?.scrollTo({ top: log.scrollHeight });
}

function Log({ claim }: { claim: NodeClaim }) {
  const { data, error, isPending } = useQuery({
    queryKey: ['node-log', claim.metadata.uid],
    queryFn: async ({ signal }) => readText(await send(objectPath(NODE_CLAIMS, claim, 'log'), { signal })),
    refetchInterval: LOG_INTERVAL_MS,
    gcTime: 0,
  });
  if (isPending) return <Loading />;
  return (
    <Stack gap={8}>
      <ErrorNotice error={error} />
      {data === '' && <EmptyState title="Nothing has been logged yet" />}
      {data && (
        <div ref={showLatestLines}>
          <CodeBlock label="log lines" code={data} maxHeight={320} />
        </div>
      )}
    </Stack>
  );
}
