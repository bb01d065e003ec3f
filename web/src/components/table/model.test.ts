import { expect, test } from 'vitest';
import { decodeFilter, encodeFilter, facetCounts, visibleRows, type Column, type View } from './model';

const rows = [
  { name: 'ci-10', state: 'Sleeping', cpus: 10 },
  { name: 'ci-9', state: 'Running', cpus: undefined },
  { name: 'Train', state: 'Running', cpus: 2 },
];
type Row = (typeof rows)[number];
const state: Column<Row> = { id: 'state', header: 'State', value: (row) => row.state };
const columns: Column<Row>[] = [
  { id: 'name', header: 'Name', value: (row) => row.name },
  state,
  { id: 'cpus', header: 'CPUs', value: (row) => row.cpus, unsearchable: true },
];

test.each<[Partial<View>, string[]]>([
  [{ sort: 'name' }, ['ci-9', 'ci-10', 'Train']],
  [{ sort: 'cpus' }, ['Train', 'ci-10', 'ci-9']],
  [{ sort: '-cpus' }, ['ci-10', 'Train', 'ci-9']],
  [{ sort: 'unknown' }, ['ci-10', 'ci-9', 'Train']],
  [{ search: ' CI  runn' }, ['ci-9']],
  [{ search: '2' }, []],
  [{ filters: { state: ['Running'] }, search: 'train' }, ['Train']],
])('the view %j shows %j', (view, names) => {
  expect(visibleRows(rows, columns, { search: '', filters: {}, ...view }).map((row) => row.name)).toEqual(names);
});

test('a facet ignores its own filter and keeps chosen values that have no rows', () => {
  const counts = facetCounts(rows, columns, { search: 'ci', filters: { state: ['Failed'] } }, state);
  expect(Object.fromEntries(counts)).toEqual({ Failed: 0, Running: 1, Sleeping: 1 });
});

test('filter values survive the URL', () => {
  const values = ['a,b', '%2C', '100%'];
  expect(decodeFilter(encodeFilter(values))).toEqual(values);
});
