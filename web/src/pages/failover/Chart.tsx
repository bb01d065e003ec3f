import { Lanes, type Bar } from '@/components/charts/Lanes';
import { plural } from '@/lib/format';
import { entryTitle, KIND_TONES, type Entry } from './timeline';

function barOf(entry: Entry): Bar {
  const { key, start, end, kind, drill } = entry;
  const hint = `${entryTitle(entry)}, ${new Date(start).toLocaleString()}`;
  // A drill frames the failovers that it causes.
  return { key, start, end, hint, tone: KIND_TONES[kind], frame: Boolean(drill) };
}

/** The entries as bars, with one lane per region. The list below it has the same content, for screen readers. */
export function Chart({ entries, from, to }: { entries: Entry[]; from: number; to: number }) {
  const regions = [...new Set(entries.map(({ region }) => region))].toSorted();
  const lanes = regions.map((name) => ({ name, bars: entries.filter(({ region }) => region === name).map(barOf) }));

  const since = new Date(from).toLocaleString();
  const label = `${plural(entries.length, 'event')} in ${plural(regions.length, 'region')} since ${since}`;
  return <Lanes label={label} lanes={lanes} from={from} to={to} />;
}
