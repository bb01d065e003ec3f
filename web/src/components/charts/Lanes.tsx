import { Tooltip } from '@mantine/core';
import { Fragment, type MouseEvent } from 'react';
import type { Tone } from '../Badge';
import { position, type Span } from './axis';
import classes from './lanes.module.css';

export interface Bar extends Span {
  key: string;
  tone: Tone;
  /** Text that appears on hover. */
  hint: string;
  /** Draws it as a frame behind the other bars of its lane. */
  frame?: boolean;
}

interface LanesProps {
  /** Accessible name. It has to summarize the bars, unless the page also lists them. */
  label: string;
  /** A single lane needs no name. */
  lanes: { name?: string; bars: Bar[] }[];
  /** Start of the axis, in milliseconds since the epoch. */
  from: number;
  /** The present, at which the axis ends. */
  to: number;
  /** A time that is marked in every lane. */
  cursor?: number;
  /** Receives the time that the user clicks on. The page must offer a field for it too. */
  onPick?: (time: number) => void;
}

const TICKS = [0, 0.25, 0.5, 0.75];
const HOUR_MS = 3_600_000;
const DAY_MS = 24 * HOUR_MS;

/** Spans of time as bars, in lanes that share an axis. */
export function Lanes({ label, lanes, from, to, cursor, onPick }: LanesProps) {
  const format = new Intl.DateTimeFormat(undefined, {
    dateStyle: to - from > DAY_MS ? 'short' : undefined,
    // The ticks are not at whole minutes, which shows on a short axis.
    timeStyle: to - from < HOUR_MS ? 'medium' : 'short',
  });

  const pick = ({ currentTarget, clientX }: MouseEvent) => {
    const { left, width } = currentTarget.getBoundingClientRect();
    onPick?.(from + ((clientX - left) / width) * (to - from));
  };

  return (
    <div role="img" aria-label={label} className={classes.lanes} data-unnamed={!lanes[0]?.name || undefined}>
      {lanes.map(({ name, bars }) => (
        <Fragment key={name ?? ''}>
          <div className={classes.laneName}>{name}</div>
          <div className={classes.lane} data-pickable={onPick && true} onClick={pick}>
            {bars.map((bar) => (
              <PlacedBar key={bar.key} bar={bar} {...position(bar, from, to)} />
            ))}
            {cursor !== undefined && (
              <i style={{ left: `${position({ start: cursor, end: cursor }, from, to).left}%` }} />
            )}
          </div>
        </Fragment>
      ))}
      <div className={classes.axis}>
        {TICKS.map((share) => (
          <span key={share}>{format.format(from + share * (to - from))}</span>
        ))}
        <span>Now</span>
      </div>
    </div>
  );
}

function PlacedBar({ bar: { tone, hint, frame }, left, width }: { bar: Bar; left: number; width: number }) {
  return (
    <Tooltip label={hint}>
      <span
        data-tone={tone}
        data-frame={frame || undefined}
        style={{ left: `min(${left}%, 100% - 4px)`, width: `${width}%` }}
      />
    </Tooltip>
  );
}
