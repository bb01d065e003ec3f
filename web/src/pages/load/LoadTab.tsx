import { Group, Select, Text } from '@mantine/core';
import { Totals } from '@/components/charts/Totals';
import { Card } from '@/components/Page';
import { ErrorState, Loading, Notice } from '@/components/states';
import { formatBytes } from '@/lib/format';
import { useSearchParams } from '@/lib/navigation';
import { LoadCharts } from './LoadCharts';
import { formatLatency, formatMinute, formatNumber, gapsOf, type Report } from './report';
import { CallersCard, ContentsCards, TenantsCard } from './tables';
import { useLoad, type Scope } from './useLoad';

const PERIODS = [
  { value: '1', label: 'Last minute' },
  { value: '5', label: 'Last 5 minutes' },
  { value: '15', label: 'Last 15 minutes' },
  { value: '60', label: 'Last hour' },
];

const ORDERS = [
  { value: 'rate', label: 'Most requests first' },
  { value: 'errors', label: 'Most errors first' },
  { value: 'latency', label: 'Slowest first' },
  { value: 'throttled', label: 'Most throttled first' },
  { value: 'size', label: 'Largest first' },
];

function totalsOf({ total, tenants }: Report, scope: Scope) {
  const size = scope.tenant ? tenants?.[0]?.size : undefined;
  const limit = size?.maxBytes ? `, of ${formatBytes(size.maxBytes)}` : '';
  return [
    { label: 'Requests/s', value: formatNumber(total.requestsPerSecond) },
    { label: 'Errors', value: formatNumber(total.errors) },
    { label: 'Throttled', value: formatNumber(total.throttled) },
    { label: 'Latency p50', value: formatLatency(total.latency?.p50Ms) },
    { label: 'Latency p99', value: formatLatency(total.latency?.p99Ms) },
    ...(size ? [{ label: `Size${limit}`, value: formatBytes(size.bytes) }] : []),
  ];
}

/** What `hanse top` shows. Give it a `key` if its scope can change, so that it drops the report of the previous one. */
export function LoadTab(scope: Scope) {
  const [params, update] = useSearchParams();
  const minutes = PERIODS.find(({ value }) => value === params.minutes)?.value ?? '5';
  const sort = ORDERS.find(({ value }) => value === params.order)?.value ?? 'rate';
  const { data, error } = useLoad(scope, { minutes, sort });

  // An earlier report would look like the present.
  if (error || !data) return <Card>{error ? <ErrorState error={error} /> : <Loading />}</Card>;

  const gaps = gapsOf(data);
  const isPartial = data.gateways.some(({ countingSince }) => !countingSince);

  return (
    <>
      <Group gap="xs">
        <Select
          aria-label="Period"
          w={160}
          data={PERIODS}
          value={minutes}
          allowDeselect={false}
          onChange={(value) => update({ minutes: value ?? undefined })}
        />
        {!scope.tenant && (
          <Select
            aria-label="Order of tenant clusters"
            w={190}
            data={ORDERS}
            value={sort}
            allowDeselect={false}
            onChange={(value) => update({ order: value ?? undefined })}
          />
        )}
        <Text c="dimmed">
          Totals and tables cover {formatMinute(data.start)} to {formatMinute(data.end)}, and the charts the last hour.
        </Text>
      </Group>
      {gaps.length > 0 && <Notice tone={isPartial ? 'warning' : 'neutral'}>{gaps.join(' ')}</Notice>}
      <Totals totals={totalsOf(data, scope)} />
      <LoadCharts minutes={data.series} />
      {!scope.tenant && <TenantsCard report={data} />}
      <CallersCard report={data} scope={scope} />
      {scope.tenant && <ContentsCards scope={scope} />}
    </>
  );
}
