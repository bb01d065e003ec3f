import { Group, SegmentedControl, Stack } from '@mantine/core';
import { LifeBuoy } from 'lucide-react';
import { useMemo } from 'react';
import { useList } from '@/api/live';
import { TENANTS } from '@/api/resources';
import { useCan } from '@/api/session';
import { useNow } from '@/components/Age';
import { AppLink } from '@/components/AppLink';
import { Badge } from '@/components/Badge';
import { Feed, FeedItem } from '@/components/Conditions';
import { Card } from '@/components/Page';
import { EmptyState, ErrorNotice, ErrorState, Loading } from '@/components/states';
import { plural } from '@/lib/format';
import { useSearchParams } from '@/lib/navigation';
import { paths } from '@/lib/paths';
import { Chart } from './Chart';
import { DrillPhase, DrillResults } from './DrillResults';
import { KIND_ICONS } from './icons';
import { DRILLS } from './kinds';
import { buildTimeline, describeHost, entryTitle, KIND_TONES, MAX_ENTRIES, outcome, type Entry } from './timeline';

/** Most tenant clusters that one entry names. */
const MAX_NAMED = 10;
/** Shortest axis, in milliseconds. */
const MIN_SPAN_MS = 5 * 60_000;
const RANGES = [
  { value: '15m', label: '15 minutes', span: 15 * 60_000 },
  { value: '1h', label: 'Hour', span: 3_600_000 },
  { value: '1d', label: 'Day', span: 86_400_000 },
  { value: 'all', label: 'All', span: undefined },
];

export function TimelineTab() {
  const mayListDrills = useCan({ verb: 'list', resource: DRILLS }).allowed;
  const tenants = useList(TENANTS);
  const drills = useList(DRILLS, { enabled: mayListDrills });
  const entries = useMemo(() => buildTimeline(tenants.items, drills.items), [tenants.items, drills.items]);

  if (tenants.loading || drills.loading) return <Loading />;
  if (tenants.error) return <ErrorState error={tenants.error} />;

  return (
    <>
      <ErrorNotice error={drills.error} />
      {entries.length > 0 ? (
        <Timeline all={entries} />
      ) : (
        <Card>
          <EmptyState icon={LifeBuoy} title="No tenant cluster has changed its host">
            Failovers, moves and drains appear here as they happen.
            {mayListDrills && ' Start a drill to rehearse the loss of a region.'}
          </EmptyState>
        </Card>
      )}
    </>
  );
}

function Timeline({ all }: { all: Entry[] }) {
  const now = useNow();
  const [params, update] = useSearchParams();

  const { value = 'all', span } = RANGES.find((range) => range.value === params.range) ?? {};
  const matching = span ? all.filter(({ end }) => end >= now - span) : all;
  const entries = matching.slice(0, MAX_ENTRIES);
  const oldest = entries.at(-1)?.start ?? now;
  const fittedSpan = Math.max(1.05 * (now - oldest), MIN_SPAN_MS);
  const from = now - (span ?? fittedSpan);

  const ranges = (
    <SegmentedControl
      size="xs"
      aria-label="Time range"
      data={RANGES}
      value={value}
      onChange={(range) => update({ range: range === 'all' ? undefined : range })}
    />
  );

  return (
    <>
      <Card title="By region" actions={ranges}>
        {entries.length > 0 ? (
          <Stack gap="sm">
            <Chart entries={entries} from={from} to={now} />
            <Legend entries={entries} />
          </Stack>
        ) : (
          <EmptyState title="Nothing happened in this time" />
        )}
      </Card>
      {entries.length > 0 && (
        <Card title="Events" description={matching.length > MAX_ENTRIES && `The latest ${MAX_ENTRIES}`} flush>
          <Feed>
            {entries.map((entry) => (
              <EntryItem key={entry.key} entry={entry} />
            ))}
          </Feed>
        </Card>
      )}
    </>
  );
}

function Legend({ entries }: { entries: Entry[] }) {
  return (
    <Group gap={6} justify="end">
      {[...new Set(entries.map(({ kind }) => kind))].toSorted().map((kind) => (
        <Badge key={kind} tone={KIND_TONES[kind]} icon={KIND_ICONS[kind]}>
          {kind}
        </Badge>
      ))}
    </Group>
  );
}

function EntryItem({ entry }: { entry: Entry }) {
  const { kind, drill, relocations, start, end } = entry;
  const more = relocations.length - MAX_NAMED;
  return (
    <FeedItem
      icon={KIND_ICONS[kind]}
      tone={KIND_TONES[kind]}
      title={entryTitle(entry)}
      note={drill ? <DrillPhase drill={drill} /> : end === Infinity && 'In progress'}
      time={new Date(start).toISOString()}
    >
      {drill && <DrillResults drill={drill} />}
      {relocations.slice(0, MAX_NAMED).map((relocation) => {
        const { project, name, epoch, from, fromRegion, to, toRegion } = relocation;
        return (
          <div key={`${project}/${name}/${epoch}`}>
            <AppLink to={paths.tenant(project, name, 'placement')} underline="always" inherit>
              {project}/{name}
            </AppLink>
            : {describeHost(from, fromRegion)} → {describeHost(to, toRegion)}, {outcome(relocation)}
          </div>
        );
      })}
      {more > 0 && <div>And {plural(more, 'other')}</div>}
    </FeedItem>
  );
}
