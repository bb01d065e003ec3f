import { BarChart, type Series } from '@/components/charts/BarChart';
import { formatStep } from './period';
import { formatHours, formatMoney, formatTick, type Usage } from './report';
import type { TimedReport } from './useCostReport';

interface CostChartProps {
  label: string;
  report: TimedReport;
  series: Series<Usage>[];
  /** True if the values are millionths of the report's currency. Otherwise they are hours. */
  money?: boolean;
  height: number;
  maxLabels: number;
}

const HOURS = { minimum: 0.04, format: formatHours, formatTick };

/** A `BarChart` of a cost report. */
export function CostChart({ report: { series: points, step, currency }, money, ...chart }: CostChartProps) {
  const micros = {
    minimum: 4000,
    format: (value: number) => formatMoney(value, currency),
    formatTick: (value: number) => formatTick(value, currency),
  };
  return (
    <BarChart<(typeof points)[number]>
      {...chart}
      points={points}
      unit={money ? micros : HOURS}
      timeOf={({ start }) => formatStep(start, step)}
      zone={step === 'hour' ? 'UTC' : undefined}
    />
  );
}
