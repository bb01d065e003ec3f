import { expect, test } from 'vitest';
import { reportCsv } from './export';
import { parsePeriod, periodChoices, rangeOf } from './period';
import { formatHours, formatMoney, hoursOf, METERED, type Report, type Usage } from './report';
import { costSeries } from './series';

const NOW = Date.parse('2028-03-31T23:30:00Z');
const USAGE: Usage = {
  costMicros: 3_000_001,
  savingsMicros: 50_000,
  sleepSeconds: 1800,
  items: [
    { resource: 'gpu', name: 'h100', quantity: 3600, costMicros: 2_000_000 },
    { resource: 'gpu', name: 'l4', quantity: 1800, costMicros: 1_000_001 },
    { resource: 'cpu', name: '', quantity: 250 * 3600, costMicros: 0 },
    { resource: 'memory', name: '', quantity: 2048 * 3600, costMicros: 0 },
  ],
};

test.each([
  ['24h', '2028-03-31', '2028-04-01', 'hour'],
  ['7d', '2028-03-25', '2028-04-01', 'day'],
  ['12m', '2027-04-01', '2028-04-01', 'month'],
  ['month', '2028-03-01', '2028-04-01', 'day'],
  ['2028-02', '2028-02-01', '2028-03-01', 'day'],
  ['2027-12', '2027-12-01', '2028-01-01', 'month'],
])('the period %s runs from %s to %s, by %s', (period, start, end, step) => {
  expect(rangeOf(period, NOW)).toEqual({ start: `${start}T00:00:00Z`, end: `${end}T00:00:00Z`, step });
});

test.each([undefined, '99999h', '2028-13', 'constructor'])('the period %s falls back to this month', (text) => {
  expect(parsePeriod(text)).toBe('month');
});

test('the choices have the selected month once, and skip no short month', () => {
  const labels = (selected: string) => periodChoices(selected, NOW).map(({ label }) => label);
  expect(labels('2028-01').slice(6, 9)).toEqual(['Feb 2028', 'Jan 2028', 'Dec 2027']);
  expect(labels('2020-01')).toEqual([...labels('2028-01'), 'Jan 2020']);
});

test('usage is summed across models, in the unit of each resource', () => {
  expect(METERED.map((metered) => hoursOf(USAGE, metered))).toEqual([0, 0, 1.5, 0.25, 2]);
  expect(costSeries(USAGE).map(({ label, value }) => [label, value(USAGE)])).toEqual([['GPUs', 3_000_001]]);
});

test('the first minute of usage does not look like zero', () => {
  expect([0, 1667, 1_234_567_000].map((micros) => formatMoney(micros, 'EUR'))).toEqual([
    '€0.00',
    '€0.0017',
    '€1,234.57',
  ]);
  expect([0, 0.004, 1.5, 1234.5].map(formatHours)).toEqual(['0', '<0.01', '1.5', '1,235']);
});

test('CSV has exact amounts and no formulas, and ends where metering does', () => {
  const start = '2028-03-01';
  const meteredUntil = '2028-03-02';
  const end = '2028-04-01';
  const rows = [{ ...USAGE, owner: '=1+1' }];
  const text = reportCsv({ groupBy: 'owner', currency: 'USD', start, end, meteredUntil, rows } as Report);
  expect(text.replaceAll('"', '').split('\r\n')[1]).toBe(
    "'=1+1,0.000000,0.000000,1.500000,0.250000,2.000000,0.500000,3.000001,0.050000,USD,2028-03-01,2028-03-02",
  );
});
