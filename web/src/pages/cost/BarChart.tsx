import { useState, type KeyboardEvent } from 'react';
import classes from './cost.module.css';
import { formatStep } from './period';
import { axisTicks, formatHours, formatMoney, formatTick, type Usage } from './report';
import type { TimedReport } from './useCostReport';

export interface Series {
  label: string;
  color: string;
  value: (usage: Usage) => number;
}

interface BarChartProps {
  /** Accessible name of the chart. */
  label: string;
  report: TimedReport;
  series: Series[];
  /** True if the values are millionths of the report's currency. Otherwise they are hours. */
  money?: boolean;
  /** Height of the bars' area, in pixels. */
  height: number;
  /** Most labels on the time axis. */
  maxLabels: number;
}

/** Least extent of an axis, in millionths of a currency or in hours. Smaller values would need longer labels. */
const MIN_AXIS = { money: 4000, hours: 0.04 };
const KEY_STEPS: Record<string, number> = { ArrowLeft: -1, ArrowRight: 1, Home: -Infinity, End: Infinity };

/** Stacked bars over time. The pointer or the arrow keys select a bar, whose values are then shown and announced. */
export function BarChart({ label, report, series, money, height, maxLabels }: BarChartProps) {
  const [selected, setSelected] = useState<number>();

  const { series: points, step, currency } = report;
  const totals = points.map((point) => series.reduce((sum, { value }) => sum + value(point), 0));
  const minimum = money ? MIN_AXIS.money : MIN_AXIS.hours;
  const ticks = axisTicks(totals.some(Boolean) ? Math.max(minimum, ...totals) : 0);

  const percent = (value: number) => `${(100 * value) / (ticks.at(-1) || 1)}%`;
  const format = (value: number) => (money ? formatMoney(value, currency) : formatHours(value));
  const stride = Math.ceil(points.length / maxLabels);
  const latest = Math.max(0, totals.findLastIndex(Boolean));

  const onKeyDown = (event: KeyboardEvent) => {
    if (event.key === 'Escape') setSelected(undefined);
    const distance = KEY_STEPS[event.key];
    if (!distance) return;

    event.preventDefault();
    const next = (selected ?? latest) + distance;
    setSelected(Math.min(Math.max(next, 0), points.length - 1));
  };

  return (
    <div className={classes.chart}>
      <div
        className={classes.plot}
        style={{ height }}
        role="group"
        aria-label={`${label}. Use the left and right arrow keys to read the values.`}
        tabIndex={0}
        onKeyDown={onKeyDown}
        onFocus={() => setSelected(selected ?? latest)}
        onBlur={() => setSelected(undefined)}
        onPointerLeave={() => setSelected(undefined)}
      >
        {ticks.map((tick) => (
          <div key={tick} className={classes.tick} style={{ bottom: percent(tick) }} aria-hidden>
            <span>{formatTick(tick, money ? currency : undefined)}</span>
          </div>
        ))}
        {points.map((point, index) => (
          <div
            key={point.start}
            className={classes.bar}
            data-selected={index === selected || undefined}
            onPointerEnter={() => setSelected(index)}
            aria-hidden
          >
            {series.map(
              ({ color, value }) =>
                value(point) > 0 && <div key={color} style={{ height: percent(value(point)), background: color }} />,
            )}
            {index % stride === 0 && <span>{formatStep(point.start, step)}</span>}
          </div>
        ))}
        {ticks.length === 1 && <div className={classes.nothing}>None in this period</div>}
        <div aria-live="polite" aria-atomic>
          {selected !== undefined && <Values report={report} index={selected} series={series} format={format} />}
        </div>
      </div>
    </div>
  );
}

type ValuesProps = Pick<BarChartProps, 'report' | 'series'> & { index: number; format: (value: number) => string };

/** The values of one bar, on the side of it that has more space. */
function Values({ report: { series: points, step }, index, series, format }: ValuesProps) {
  const point = points[index];
  if (!point) return null;
  const offset = (bars: number) => `${(100 * bars) / Math.max(points.length, 2)}%`;
  const position = index < points.length / 2 ? { left: offset(index + 1) } : { right: offset(points.length - index) };
  return (
    <div className={classes.values} style={position}>
      <strong>
        {formatStep(point.start, step)} {step === 'hour' && 'UTC '}
        {series.length > 1 && <span>{format(series.reduce((sum, { value }) => sum + value(point), 0))}</span>}
      </strong>
      {series.toReversed().map(({ label, color, value }) => (
        <div key={label}>
          <i className={classes.swatch} style={{ background: color }} />
          {label} <span>{format(value(point))}</span>
        </div>
      ))}
    </div>
  );
}

export function Legend({ series }: { series: Series[] }) {
  return (
    <ul className={classes.legend} aria-label="Legend">
      {series.map(({ label, color }) => (
        <li key={label}>
          <i className={classes.swatch} style={{ background: color }} />
          {label}
        </li>
      ))}
    </ul>
  );
}
