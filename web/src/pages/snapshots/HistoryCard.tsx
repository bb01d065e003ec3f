import { Button, Group, Stack, Text, TextInput } from '@mantine/core';
import { CopyPlus, FolderSync, RotateCcw } from 'lucide-react';
import { useState, type ComponentType } from 'react';
import { TENANTS, type Tenant } from '@/api/resources';
import { ActionButton } from '@/components/actions';
import { useNow } from '@/components/Age';
import type { Span } from '@/components/charts/axis';
import { Lanes, type Bar } from '@/components/charts/Lanes';
import { openDialog } from '@/components/dialogHost';
import { Card } from '@/components/Page';
import { Notice } from '@/components/states';
import { formatTime, sentence } from '@/lib/format';
import { outageBars } from '../availability/report';
import { useAvailability } from '../availability/useAvailability';
import { tenantAction } from '../tenant/tenant';
import { CloneDialog, RestoreDialog, type DialogProps } from './dialogs';
import {
  absenceOfHistory,
  fromFieldValue,
  nearestTime,
  restorableSpans,
  toFieldValue,
  toTimestamp,
  wholeSeconds,
} from './history';
import { busyReason, unusableReason, type Snapshot } from './model';
import { NamespaceDialog } from './NamespaceDialog';

const MINUTE_MS = 60_000;
/** Age of the time that is selected at first, and the least that the axis covers. */
const DEFAULT_AGE_MS = 10 * MINUTE_MS;
const SHORTCUTS = [
  { label: '1 minute ago', age: MINUTE_MS },
  { label: '10 minutes ago', age: DEFAULT_AGE_MS },
  { label: '1 hour ago', age: 60 * MINUTE_MS },
];

interface HistoryProps {
  tenant: Tenant;
  snapshots: readonly Snapshot[];
}

const format = (time: number) => formatTime(toTimestamp(time));

/** The times to which a tenant cluster can be restored, and the three ways to restore one. */
export function HistoryCard({ tenant, snapshots }: HistoryProps) {
  const now = useNow();
  const spans = restorableSpans(tenant, now);
  const problem = tenant.status?.history?.problem;

  return (
    <Card title="Restore to a point in time">
      <Stack>
        {problem && (
          <Notice tone="warning" title="Changes are not being archived">
            {sentence(problem)}
          </Notice>
        )}
        {spans.length > 0 && (
          <Timeline key={tenant.metadata.uid} tenant={tenant} snapshots={snapshots} spans={spans} now={now} />
        )}
        {spans.length === 0 && !problem && <Text c="dimmed">{absenceOfHistory(tenant)}</Text>}
      </Stack>
    </Card>
  );
}

function snapshotBars(snapshots: readonly Snapshot[], from: number): Bar[] {
  return snapshots.flatMap((snapshot): Bar[] => {
    const { name } = snapshot.metadata;
    const time = Date.parse(snapshot.status?.takenAt ?? '');
    const isShown = time >= from && !unusableReason(snapshot);
    return isShown ? [{ key: name, start: time, end: time, tone: 'info', hint: `${name}, ${format(time)}` }] : [];
  });
}

function Timeline({ tenant, snapshots, spans, now }: HistoryProps & { spans: Span[]; now: number }) {
  const availability = useAvailability(tenant).data;
  const [time, setTime] = useState(() => nearestTime(spans, now - DEFAULT_AGE_MS));

  const from = Math.min(now - DEFAULT_AGE_MS, ...spans.map(({ start }) => start));
  const history = spans.map((span): Bar => ({
    ...span,
    key: String(span.start),
    tone: 'success',
    hint: `${format(span.start)} to ${format(span.end)}`,
  }));
  const lanes = [
    { name: 'History', bars: history },
    { name: 'Snapshots', bars: snapshotBars(snapshots, from) },
    ...(availability ? [{ name: 'Outages', bars: outageBars(availability, from) }] : []),
  ];
  const label = `Times that can be restored: ${history.map(({ hint }) => hint).join('; ')}`;

  const nearest = time === undefined ? undefined : nearestTime(spans, time);
  const select = (wanted: number) => setTime(nearestTime(spans, wanted));

  return (
    <>
      <Lanes label={label} lanes={lanes} from={from} to={now} cursor={time} onPick={select} />
      <Group gap="xs" align="end">
        <TextInput
          type="datetime-local"
          step={1}
          label={`Time (${Intl.DateTimeFormat().resolvedOptions().timeZone})`}
          value={time === undefined ? '' : toFieldValue(time)}
          onChange={({ currentTarget }) => setTime(fromFieldValue(currentTarget.value))}
        />
        {SHORTCUTS.map(({ label: text, age }) => (
          <Button key={text} variant="subtle" color="gray" onClick={() => setTime(wholeSeconds(now - age))}>
            {text}
          </Button>
        ))}
      </Group>
      {nearest !== undefined && nearest !== time && (
        <div role="status">
          <Notice
            tone="warning"
            action={
              <Button variant="default" onClick={() => setTime(nearest)}>
                Use that time
              </Button>
            }
          >
            {`The history does not have this time. The nearest is ${format(nearest)}.`}
          </Notice>
        </div>
      )}
      <Actions tenant={tenant} time={nearest === time ? time : undefined} />
    </>
  );
}

/** The ways to restore a time. `time` is undefined unless a restorable one is selected. */
function Actions({ tenant, time }: { tenant: Tenant; time: number | undefined }) {
  const unselected = time === undefined && 'Select a time that the history has.';
  const open = (Dialog: ComponentType<DialogProps>) => () => {
    if (time === undefined) return;
    openDialog((close) => <Dialog tenant={tenant} source={{ at: toTimestamp(time) }} onClose={close} />);
  };

  return (
    <Group gap="xs">
      <ActionButton
        variant="default"
        icon={FolderSync}
        requires={tenantAction('use', tenant)}
        disabledReason={unselected || busyReason(tenant)}
        onClick={open(NamespaceDialog)}
      >
        Restore a namespace
      </ActionButton>
      <ActionButton
        variant="default"
        icon={CopyPlus}
        requires={{ verb: 'create', resource: TENANTS, namespace: tenant.metadata.namespace }}
        disabledReason={unselected}
        onClick={open(CloneDialog)}
      >
        Restore into a clone
      </ActionButton>
      <ActionButton
        variant="default"
        icon={RotateCcw}
        requires={tenantAction('update', tenant)}
        disabledReason={unselected || busyReason(tenant)}
        onClick={open(RestoreDialog)}
      >
        Restore everything
      </ActionButton>
    </Group>
  );
}
