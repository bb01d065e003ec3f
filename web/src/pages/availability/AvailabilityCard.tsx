import { Stack, Text } from '@mantine/core';
import { CalendarDays, CircleAlert } from 'lucide-react';
import type { Tenant } from '@/api/resources';
import { Badge, type Tone } from '@/components/Badge';
import { Legend } from '@/components/charts/BarChart';
import { Lanes } from '@/components/charts/Lanes';
import { Feed, FeedItem, Folded } from '@/components/Conditions';
import { Card } from '@/components/Page';
import { ErrorState, Loading } from '@/components/states';
import { formatTime, plural, sentence } from '@/lib/format';
import { formatStep } from '../cost/period';
import {
  availabilityBar,
  describeMonth,
  formatPercent,
  formatSeconds,
  type Month,
  type Outage,
  type Report,
} from './report';
import { useAvailability } from './useAvailability';

/** Number of outages that are shown without unfolding. */
const LATEST_OUTAGES = 3;

const STATES: Record<Report['state'], { tone: Tone; label: string }> = {
  NotStarted: { tone: 'neutral', label: 'Not started' },
  Up: { tone: 'success', label: 'Up' },
  Down: { tone: 'danger', label: 'Down' },
  Asleep: { tone: 'neutral', label: 'Sleeping' },
  Unobserved: { tone: 'warning', label: 'Not observed' },
};

const LEGEND = [
  { label: 'No outage', color: 'var(--success)' },
  { label: 'Outage', color: 'var(--danger)' },
  { label: 'Not observed', color: 'var(--neutral)' },
];

/** Whether a tenant cluster was up: the percentage of this month, a bar, and each outage with its cause. */
export function AvailabilityCard({ tenant }: { tenant: Tenant }) {
  const { data, error } = useAvailability(tenant);

  // An earlier report would claim that nothing has happened since.
  if (error || !data) return <Card title="Availability">{error ? <ErrorState error={error} /> : <Loading />}</Card>;

  const { outages = [], months = [] } = data;
  const { tone, label } = STATES[data.state];
  const earlierOutages = outages.slice(LATEST_OUTAGES);
  const earlierMonths = months.slice(1);

  return (
    <Card title="Availability" flush actions={<Badge tone={tone}>{label}</Badge>}>
      <Summary report={data} />
      {outages.length > 0 && <Outages outages={outages.slice(0, LATEST_OUTAGES)} />}
      {earlierOutages.length > 0 && (
        <Folded summary={plural(earlierOutages.length, 'earlier outage')}>
          <Outages outages={earlierOutages} />
        </Folded>
      )}
      {earlierMonths.length > 0 && (
        <Folded summary={plural(earlierMonths.length, 'earlier month')}>
          <Months months={earlierMonths} />
        </Folded>
      )}
    </Card>
  );
}

function Summary({ report }: { report: Report }) {
  const [month] = report.months ?? [];
  const bar = availabilityBar(report);
  if (!bar) {
    return (
      <Text c="dimmed" p="md">
        Availability is recorded once the tenant cluster has been ready.
      </Text>
    );
  }

  const { from, to, bars } = bar;
  const outages = bars.filter(({ tone }) => tone === 'danger');
  const label = `${plural(outages.length, 'outage')} since ${new Date(from).toLocaleString()}`;

  return (
    <Stack gap="xs" p="md">
      {month && (
        <Text c="dimmed">
          <Text span c="var(--text)" fw={600} size="xl">
            {formatPercent(month)}
          </Text>{' '}
          in {formatStep(month.month, 'month')} (UTC). {describeMonth(month)}
        </Text>
      )}
      <Lanes label={label} lanes={[{ bars }]} from={from} to={to} />
      <Legend series={LEGEND} />
    </Stack>
  );
}

function Outages({ outages }: { outages: Outage[] }) {
  return (
    <Feed>
      {outages.map(({ start, end, seconds, message }, index) => (
        <FeedItem key={index} icon={CircleAlert} tone="danger" title={sentence(message)} time={start}>
          {`${end ? 'Down' : 'Still down,'} for ${formatSeconds(seconds)} from ${formatTime(start)}`}
        </FeedItem>
      ))}
    </Feed>
  );
}

function Months({ months }: { months: Month[] }) {
  return (
    <Feed>
      {months.map((month) => (
        <FeedItem
          key={month.month}
          icon={CalendarDays}
          tone="neutral"
          title={`${formatStep(month.month, 'month')}: ${formatPercent(month)}`}
        >
          {describeMonth(month)}
        </FeedItem>
      ))}
    </Feed>
  );
}
