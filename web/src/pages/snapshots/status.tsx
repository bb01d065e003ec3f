import { Group, Progress } from '@mantine/core';
import { CircleDashed } from 'lucide-react';
import type { Tenant } from '@/api/resources';
import { ActionButton } from '@/components/actions';
import { Age, useNow } from '@/components/Age';
import { openDialog } from '@/components/dialogHost';
import { Card, Facts } from '@/components/Page';
import { Notice } from '@/components/states';
import { formatTime, sentence } from '@/lib/format';
import { findCondition } from '@/lib/tenant';
import { DefinitionLink } from '../definition/DefinitionLink';
import { tenantAction } from '../tenant/tenant';
import { RestoreDialog } from './dialogs';
import { describeMissingSchedule, isRestoring, sourceOf, unusableReason, type Snapshot } from './model';

interface NoticeProps {
  tenant: Tenant;
  snapshots: readonly Snapshot[];
}

/** The progress or the result of the latest restore. */
export function RestoreNotice({ tenant, snapshots }: NoticeProps) {
  const restore = tenant.status?.restore;
  if (!restore) return null;

  const { phase, message = '', percent = 0, clonedFrom } = restore;
  const origin = clonedFrom ? ` of ${clonedFrom}` : '';
  let source = 'a backup';
  if (restore.at) source = `the state${origin} at ${formatTime(restore.at)}`;
  else if (restore.snapshot) source = `snapshot ${restore.snapshot}${origin}`;
  const finished = <Age time={restore.finishedAt} relative />;

  if (isRestoring(tenant)) {
    return (
      <Notice icon={CircleDashed} title={`Restoring ${source}`}>
        <span role="status">{sentence(message) || phase}</span>
        {percent > 0 && <Progress mt={6} size="sm" value={percent} aria-label={phase} />}
      </Notice>
    );
  }
  if (phase === 'Failed') {
    return (
      <Notice tone="danger" title={`Could not restore ${source}`}>
        {sentence(message)} ({finished})
      </Notice>
    );
  }

  const safety = snapshots.find((each) => each.metadata.name === restore.safetySnapshot && !unusableReason(each));
  const undo = safety && (
    <ActionButton
      variant="default"
      requires={tenantAction('update', tenant)}
      onClick={() => openDialog((close) => <RestoreDialog tenant={tenant} source={sourceOf(safety)} onClose={close} />)}
    >
      Undo
    </ActionButton>
  );
  return (
    <Notice tone="success" action={undo}>
      {clonedFrom ? 'Cloned' : 'Restored'} {finished} from {source}.
    </Notice>
  );
}

/** Why the schedule or the newest snapshot has failed, or else why a snapshot is unreadable. */
export function FailureNotice({ tenant, snapshots }: NoticeProps) {
  const schedule = findCondition(tenant, 'ScheduledSnapshots');
  if (schedule?.status === 'False') {
    return (
      <Notice tone="danger" title="Scheduled snapshots are failing">
        {sentence(schedule.message ?? '')}
      </Notice>
    );
  }

  const created = ({ metadata }: Snapshot) => Date.parse(metadata.creationTimestamp ?? '');
  const newestFirst = snapshots.toSorted((a, b) => created(b) - created(a));
  const [newest] = newestFirst;
  if (newest?.status?.phase === 'Failed') {
    return (
      <Notice tone="danger" title={`Snapshot ${newest.metadata.name} has failed`}>
        {sentence(newest.status.message ?? '')}
      </Notice>
    );
  }

  const unreadable = newestFirst.find(({ status }) => status?.phase === 'Unreadable');
  if (!unreadable) return null;
  return (
    <Notice tone="warning" title={`Snapshot ${unreadable.metadata.name} is unreadable`}>
      {sentence(unreadable.status?.message ?? '')}
    </Notice>
  );
}

export function Schedule({ tenant }: { tenant: Tenant }) {
  const { schedule, nextTime } = tenant.status?.snapshots ?? {};
  const now = useNow();
  return (
    <Card>
      <Group justify="space-between">
        <Facts
          inline
          facts={[
            ['Schedule', schedule ? <code key="schedule">{schedule}</code> : describeMissingSchedule(tenant, now)],
            ['Next snapshot', <Age key="next" time={nextTime} relative />],
          ]}
        />
        <DefinitionLink tenant={tenant} section="snapshots">
          {schedule ? 'Change schedule' : 'Add a schedule'}
        </DefinitionLink>
      </Group>
    </Card>
  );
}
