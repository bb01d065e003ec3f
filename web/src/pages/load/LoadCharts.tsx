import { Stack } from '@mantine/core';
import { BarChart, Legend, type Series, type Unit } from '@/components/charts/BarChart';
import { Card } from '@/components/Page';
import { formatTick } from '../cost/report';
import classes from './load.module.css';
import { formatLatency, formatMinute, formatNumber, type Load, type Minute } from './report';

const RATE: Unit = { minimum: 0.4, format: formatNumber, formatTick };
const COUNT: Unit = { minimum: 4, format: formatNumber, formatTick };
const LATENCY: Unit = { minimum: 4, format: formatLatency, formatTick: formatLatency };

function series(label: string, color: string, value: (load: Load) => number | undefined): Series<Minute> {
  return { label, color: `var(--${color})`, value: ({ load }) => value(load) ?? 0 };
}

const CHARTS = [
  {
    title: 'Requests per second',
    unit: RATE,
    series: [series('Requests', 'series-1', (load) => load.requestsPerSecond)],
  },
  {
    title: 'Errors and throttling per minute',
    unit: COUNT,
    series: [
      series('Errors', 'danger', (load) => load.errors),
      series('Throttled', 'series-3', (load) => load.throttled),
      series('Throttled writes', 'series-4', ({ store }) => store.throttledWrites),
    ],
  },
  {
    title: 'Mean latency by stage',
    unit: LATENCY,
    series: [
      series('Gateway', 'series-1', ({ latency }) => latency?.stages?.gatewayMs),
      series('Tunnel', 'series-2', ({ latency }) => latency?.stages?.tunnelMs),
      series('API server', 'series-3', ({ latency }) => latency?.stages?.apiServerMs),
      series('Store (estimate)', 'series-4', ({ latency }) => latency?.stages?.storeMs),
    ],
  },
  {
    title: 'Latency, 99th percentile',
    unit: LATENCY,
    series: [series('Latency', 'series-1', ({ latency }) => latency?.p99Ms)],
  },
  {
    title: 'Store calls per second',
    unit: RATE,
    series: [
      series('Reads', 'series-2', ({ store }) => store.readsPerSecond),
      series('Writes', 'series-4', ({ store }) => store.writesPerSecond),
    ],
  },
];

/** The last hour, with one bar per minute. */
export function LoadCharts({ minutes }: { minutes: Minute[] }) {
  return (
    <div className={classes.cards}>
      {CHARTS.map(({ title, ...chart }) => (
        <Card key={title} title={title}>
          <Stack gap="xs">
            <BarChart
              {...chart}
              label={title}
              points={minutes}
              timeOf={({ time }) => formatMinute(time)}
              height={110}
              maxLabels={4}
            />
            {chart.series.length > 1 && <Legend series={chart.series} />}
          </Stack>
        </Card>
      ))}
    </div>
  );
}
