import { Tooltip } from '@mantine/core';
import { Fragment } from 'react';
import { plural } from '@/lib/format';
import classes from './failover.module.css';
import { entryTitle, KIND_TONES, position, type Entry } from './timeline';

const TICKS = [0, 0.25, 0.5, 0.75];
const DAY_MS = 86_400_000;

/** The entries as bars, with one lane per region. The list below it has the same content, for screen readers. */
export function Chart({ entries, from, to }: { entries: Entry[]; from: number; to: number }) {
  const regions = [...new Set(entries.map(({ region }) => region))].toSorted();
  const format = new Intl.DateTimeFormat(undefined, {
    dateStyle: to - from > DAY_MS ? 'short' : undefined,
    timeStyle: 'short',
  });
  const label = `${plural(entries.length, 'event')} in ${plural(regions.length, 'region')} since ${format.format(from)}`;

  return (
    <div role="img" aria-label={label} className={classes.lanes}>
      {regions.map((region) => (
        <Fragment key={region}>
          <div className={classes.laneName}>{region}</div>
          <div className={classes.lane}>
            {entries
              .filter((entry) => entry.region === region)
              .map((entry) => (
                <Bar key={entry.key} entry={entry} {...position(entry, from, to)} />
              ))}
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

function Bar({ entry, left, width }: { entry: Entry; left: number; width: number }) {
  return (
    <Tooltip label={`${entryTitle(entry)}, ${new Date(entry.start).toLocaleString()}`}>
      <span
        data-tone={KIND_TONES[entry.kind]}
        data-drill={entry.drill && true}
        style={{ left: `min(${left}%, 100% - 4px)`, width: `${width}%` }}
      />
    </Tooltip>
  );
}
