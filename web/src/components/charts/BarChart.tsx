import { useState, type KeyboardEvent } from 'react';
import { axisTicks } from './axis';
import classes from './bars.module.css';

export interface Series<Point> {
  label: string;
  color: string;
  value: (point: Point) => number;
}

/** How the values of a chart read. */
export interface Unit {
  /** Least extent of the axis. Smaller values would need longer labels. */
  minimum: number;
  format: (value: number) => string;
  /** Formats a label of the axis, which has space for six characters. */
  formatTick: (value: number) => string;
}

interface BarChartProps<Point> {
  /** Accessible name of the chart. */
  label: string;
  /** One for each bar, oldest first. */
  points: readonly Point[];
  series: Series<Point>[];
  unit: Unit;
  /** Names the time of a bar. */
  timeOf: (point: Point) => string;
  /** Time zone of those names, if it is not the user's. */
  zone?: string;
  /** Height of the bars' area, in pixels. */
  height: number;
  /** Most labels on the time axis. */
  maxLabels: number;
}

const KEY_STEPS: Record<string, number> = { ArrowLeft: -1, ArrowRight: 1, Home: -Infinity, End: Infinity };

/** Stacked bars over time. The pointer or the arrow keys select a bar, whose values are then shown and announced. */
export function BarChart<Point>(props: BarChartProps<Point>) {
  const { label, points, series, unit, timeOf, height, maxLabels } = props;
  const [selected, setSelected] = useState<number>();

  const totals = points.map((point) => series.reduce((sum, { value }) => sum + value(point), 0));
  const ticks = axisTicks(totals.some(Boolean) ? Math.max(unit.minimum, ...totals) : 0);

  const percent = (value: number) => `${(100 * value) / (ticks.at(-1) || 1)}%`;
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
            <span>{unit.formatTick(tick)}</span>
          </div>
        ))}
        {points.map((point, index) => (
          <div
            key={index}
            className={classes.bar}
            data-selected={index === selected || undefined}
            onPointerEnter={() => setSelected(index)}
            aria-hidden
          >
            {series.map(
              ({ color, value }) =>
                value(point) > 0 && <div key={color} style={{ height: percent(value(point)), background: color }} />,
            )}
            {index % stride === 0 && <span>{timeOf(point)}</span>}
          </div>
        ))}
        {ticks.length === 1 && <div className={classes.nothing}>None in this period</div>}
        <div aria-live="polite" aria-atomic>
          {selected !== undefined && <Values {...props} index={selected} />}
        </div>
      </div>
    </div>
  );
}

/** The values of one bar, on the side of it that has more space. */
function Values<Point>(props: BarChartProps<Point> & { index: number }) {
  const { points, series, unit, timeOf, zone, index } = props;
  const point = points[index];
  if (!point) return null;
  const offset = (bars: number) => `${(100 * bars) / Math.max(points.length, 2)}%`;
  const position = index < points.length / 2 ? { left: offset(index + 1) } : { right: offset(points.length - index) };
  return (
    <div className={classes.values} style={position}>
      <strong>
        {timeOf(point)} {zone && `${zone} `}
        {series.length > 1 && <span>{unit.format(series.reduce((sum, { value }) => sum + value(point), 0))}</span>}
      </strong>
      {series.toReversed().map(({ label, color, value }) => (
        <div key={label}>
          <i className={classes.swatch} style={{ background: color }} />
          {label} <span>{unit.format(value(point))}</span>
        </div>
      ))}
    </div>
  );
}

export function Legend({ series }: { series: { label: string; color: string }[] }) {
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
