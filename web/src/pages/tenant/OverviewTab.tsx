import { Anchor, Group, Stack } from '@mantine/core';
import { CircleArrowUp, CircleDashed, Moon, Trash2 } from 'lucide-react';
import { objectPath, TENANTS, type Space, type Tenant } from '@/api/resources';
import { write } from '@/api/write';
import { ActionButton } from '@/components/actions';
import { Age, useNow } from '@/components/Age';
import { LinkButton } from '@/components/AppLink';
import { Badge } from '@/components/Badge';
import { CodeBlock } from '@/components/CodeBlock';
import { Conditions, ObjectEvents } from '@/components/Conditions';
import { confirm } from '@/components/ConfirmDialog';
import { Card, Facts, type Fact } from '@/components/Page';
import { Notice } from '@/components/states';
import { formatBytes, sentence } from '@/lib/format';
import {
  findCondition,
  isDegraded,
  isExternal,
  isReleasedByDeletion,
  isUnschedulable,
  outdatedReason,
  tenantState,
  usesHostNodes,
  waitingFor,
} from '@/lib/tenant';
import { AvailabilityCard } from '../availability/AvailabilityCard';
import { formatAmount, quotaLabel } from '../projects/quotas';
import { CredentialsCard } from './CredentialsCard';
import { EncryptionCard } from './EncryptionCard';
import { IssuedCredentialsCard } from './IssuedCredentialsCard';
import { CUSTOM_LINKS, parseLinks } from './links';
import { grantsOf } from './sharing';
import { describeSleep, exactDuration, sleepConfig } from './sleep';
import { LastActivity } from './SleepTab';
import { SurvivalCard } from './SurvivalCard';
import { isSpace, NON_DELETABLE, nounOf, tenantAction, tenantCommand, tenantPath } from './tenant';
import classes from './tenant.module.css';
import { UpgradeProgress, VersionNotices } from './UpgradeTab';
import { Workload } from './Workload';

/** Conditions that report a problem when they are true. */
const NEGATIVE_CONDITIONS = [
  'AutoDeletionScheduled',
  'AutoSleepBlocked',
  'StorePressure',
  'VirtualClusterAutoDeletionBlocked',
];

function toneOf({ type = '', status, reason }: { type?: string; status?: string; reason?: string }) {
  if (NEGATIVE_CONDITIONS.includes(type)) return status === 'True' ? 'warning' : 'neutral';
  return reason === 'Sleeping' ? 'neutral' : undefined;
}

/** The state of a tenant cluster or a space. */
export function OverviewTab({ tenant }: { tenant: Tenant }) {
  const outdated = outdatedReason(tenant);
  const postponed = findCondition(tenant, 'AutoSleepBlocked');
  const deletion = findCondition(tenant, 'AutoDeletionScheduled');
  const pressure = findCondition(tenant, 'StorePressure');
  const unblocked = findCondition(tenant, 'Unblocked');

  // Four conditions of a sleeping tenant cluster repeat what the notice says.
  const conditions = tenant.status?.conditions?.map((condition) =>
    condition.reason === 'Sleeping' ? { ...condition, message: undefined } : condition,
  );

  const review = (
    <LinkButton variant="default" to={tenantPath(tenant, isSpace(tenant) ? 'configuration' : 'upgrade')}>
      Review upgrade
    </LinkButton>
  );

  return (
    <>
      <StateNotice tenant={tenant} />
      {deletion?.status === 'True' && (
        <Notice tone="warning" title="Automatic deletion is scheduled">
          {sentence(deletion.message ?? '')}
        </Notice>
      )}
      {pressure && (
        <Notice tone={pressure.reason === 'StoreFull' ? 'danger' : 'warning'}>
          {sentence(pressure.message ?? '')}
        </Notice>
      )}
      {unblocked?.status === 'False' && (
        <Notice tone="warning" title="An object inside this tenant cluster blocks it">
          {sentence(unblocked.message ?? '')}
        </Notice>
      )}
      {postponed && <Notice title="Automatic sleep is postponed">{sentence(postponed.message ?? '')}</Notice>}
      <UpgradeProgress tenant={tenant} />
      <VersionNotices tenant={tenant} />
      {outdated && (
        <Notice icon={CircleArrowUp} action={review}>
          {sentence(outdated.split(';')[0] ?? '')}.
        </Notice>
      )}
      {!isSpace(tenant) && <Workload tenant={tenant} />}
      {!isSpace(tenant) && <AvailabilityCard tenant={tenant} />}
      <div className={classes.columns}>
        <Stack>
          <Card title="Conditions" flush>
            <Conditions conditions={conditions} toneOf={toneOf} folded />
          </Card>
          <Card title="Events" flush>
            <ObjectEvents object={tenant} />
          </Card>
        </Stack>
        <Stack>
          <Card title="Details">
            <Stack>
              <Facts facts={details(tenant)} />
              <CodeBlock label="connect command" code={tenantCommand('connect', tenant)} />
            </Stack>
          </Card>
          {!isSpace(tenant) && <SurvivalCard tenant={tenant} />}
          <CredentialsCard tenant={tenant} />
          <EncryptionCard tenant={tenant} />
          <IssuedCredentialsCard tenant={tenant} />
        </Stack>
      </div>
    </>
  );
}

/** Describes the usage of a part of the store: `1.5 MiB of 16.0 MiB, 300 of 1000 keys`. */
function describeShare(share?: { bytes?: number; maxBytes?: number; keys?: number; maxKeys?: number }) {
  if (!share) return undefined;

  const { bytes = 0, maxBytes, keys = 0, maxKeys } = share;
  const size = maxBytes ? `${formatBytes(bytes)} of ${formatBytes(maxBytes)}` : formatBytes(bytes);
  const count = maxKeys ? `${keys} of ${maxKeys}` : keys;
  return `${size}, ${count} keys`;
}

function details(tenant: Tenant & Space): Fact[] {
  const { annotations = {}, labels = {} } = tenant.metadata;
  const { sleepAfter, sleepSchedule, deleteAfter } = sleepConfig(tenant).spec ?? {};
  const after = (seconds: number) => `after ${exactDuration(seconds)} without activity`;
  const sleeps = [sleepAfter && after(sleepAfter), sleepSchedule && 'on a schedule'].filter(Boolean).join(', and ');
  const autoDeletion =
    deleteAfter &&
    (isReleasedByDeletion(tenant)
      ? 'Never automatically: it is adopted, and deleting it releases the namespace'
      : sentence(after(deleteAfter)));

  const shares = grantsOf(tenant.spec?.extraAccessRules).map(({ name }) => (name === '*' ? 'all users' : name));
  const badges = Object.entries(labels).map(([key, value]) => <Badge key={key}>{`${key}=${value}`}</Badge>);
  // A name can pose as anything, so the host is always shown.
  const links = parseLinks(annotations[CUSTOM_LINKS]).map(({ name, url, host }, index) => (
    <Anchor key={index} href={url} target="_blank" rel="noreferrer" inherit style={{ overflowWrap: 'anywhere' }}>
      <bdi>{name}</bdi> {name ? `(${host})` : host}
    </Anchor>
  ));
  const helm = tenant.status?.helm;
  const external = isExternal(tenant) ? tenant.spec?.clusterRef : undefined;
  const reserved = Object.entries(tenant.status?.reservedQuota ?? {}).map(
    ([name, amount]) => `${quotaLabel(name)}: ${formatAmount(name, String(amount))}`,
  );

  const all: Fact[] = [
    ['Links', links.length > 0 && <Stack gap={2}>{links}</Stack>],
    ['Last used', <LastActivity key="activity" tenant={tenant} />],
    ['Sleeps', !isExternal(tenant) && sentence(sleeps || 'only manually')],
    ['Deletion', annotations[NON_DELETABLE] === 'true' ? 'Protected' : autoDeletion],
    ['Shared with', shares.join(', ')],
    ['Requested region', tenant.spec?.region],
    ['Host namespace', helm?.namespace ?? external?.namespace],
    ['Helm release', helm?.release ?? external?.virtualCluster],
    ['Backing store', helm && (helm.backingStore === 'Cluster' ? 'Connected cluster' : 'Tenant store of Hanse')],
    ['Store usage', describeShare(tenant.status?.storeUsage?.objects)],
    ['Event usage', describeShare(tenant.status?.storeUsage?.events)],
    ['Reserved quota', reserved.join(', ')],
    ['Simulated nodes', !usesHostNodes(tenant) && tenant.spec?.simulatedNodes?.toString()],
    ['GPUs per node', !usesHostNodes(tenant) && tenant.spec?.simulatedGpusPerNode?.toString()],
    ['Service range', tenant.status?.serviceCIDR],
    ['Pod range', tenant.status?.podCIDR],
    ['Cluster domain', tenant.status?.clusterDomain],
    ['Direct URL', tenant.status?.directURL],
    ['Service account issuer', tenant.status?.serviceAccountIssuer],
    [
      'Labels',
      badges.length > 0 && (
        <Group gap={4} style={{ overflow: 'hidden' }}>
          {badges}
        </Group>
      ),
    ],
  ];
  return all.filter(([, value]) => value);
}

/** Explains any state other than running. */
function StateNotice({ tenant }: { tenant: Tenant }) {
  const now = useNow();
  const message = sentence(waitingFor(tenant) ?? '');

  switch (tenantState(tenant)) {
    case 'Ready':
      return (
        isDegraded(tenant) && (
          <Notice tone="warning" title="Degraded">
            {message}
          </Notice>
        )
      );
    case 'Pending':
      // The page already has a notice for this, above its tabs.
      if (tenant.status?.store?.restoreCommand) return null;
      return isUnschedulable(tenant) ? (
        <Notice tone="warning" title="Unschedulable">
          {message}
        </Notice>
      ) : (
        <Notice icon={CircleDashed} title="Pending">
          {message}
        </Notice>
      );
    case 'Unknown':
      // The notice above the tabs says that its region is cut off.
      return null;
    case 'Sleeping':
      return (
        <Notice tone="neutral" icon={Moon}>
          Fell asleep <Age time={tenant.status?.sleep?.sleepingSince} relative />. {describeSleep(tenant, now)}
        </Notice>
      );
    case 'Failed':
      return (
        <Notice tone="danger" title={`This ${nounOf(tenant)} has failed`}>
          {message}
        </Notice>
      );
    case 'Terminating':
      return (
        <Notice
          tone="warning"
          icon={Trash2}
          title="Being deleted"
          action={!isSpace(tenant) && <ForceDeletion tenant={tenant} />}
        >
          {message}
        </Notice>
      );
  }
}

function ForceDeletion({ tenant }: { tenant: Tenant }) {
  const { name } = tenant.metadata;
  const ask = () =>
    confirm({
      title: `Force the deletion of ${name}?`,
      body: 'The deletion no longer waits for the host to stop the control plane. Do this only if the host is gone.',
      action: 'Force deletion',
      danger: true,
      typeToConfirm: name,
      cli: tenantCommand('delete', tenant, '--force'),
      run: () => write(objectPath(TENANTS, tenant, 'forcedeletion'), { body: {} }),
    });
  return (
    <ActionButton variant="default" requires={tenantAction('create', tenant, 'forcedeletion')} onClick={ask}>
      Force deletion
    </ActionButton>
  );
}
