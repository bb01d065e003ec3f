import { expect, test } from 'vitest';
import { availabilityBar, describeMonth, formatPercent, formatSeconds, type Month, type Report } from './report';

const day = (number: number) => new Date(Date.UTC(2027, 0, number)).toISOString();
const MONTH: Month = { month: '2027-01', outages: 0, downSeconds: 0, asleepSeconds: 0, unobservedSeconds: 0 };

test('a short outage is never rounded away', () => {
  expect([0.02, 14.2, 485, 12_000].map(formatSeconds)).toEqual(['0.1 s', '14.2 s', '8 min 5 s', '3 h 20 min']);
  expect([14.21, 75.3, 99.95].map(formatSeconds)).toEqual(['14.3 s', '75.3 s', '1 min 40 s']);
  expect(formatPercent({ ...MONTH, percent: 99.999 })).toBe('99.999 %');
});

test('a month names the time that its percentage leaves out', () => {
  expect([formatPercent(MONTH), describeMonth(MONTH)]).toEqual(['Not measured', 'No outage.']);
  expect(describeMonth({ ...MONTH, outages: 2, downSeconds: 59.5, asleepSeconds: 60, unobservedSeconds: 12 })).toBe(
    '2 outages, down for 59.5 s. Not counted: 60 s asleep, 12 s not observed.',
  );
});

test('the bar covers 30 days, and an outage that lasts reaches its end', () => {
  const bar = availabilityBar({
    time: day(40),
    state: 'Down',
    listedSince: day(1),
    outages: [
      { start: day(39), seconds: 86_400, message: 'its host eu was unreachable' },
      { start: day(2), end: day(3), seconds: 86_400, message: 'it moved' },
    ],
    unobserved: [{ start: day(9), end: day(11), seconds: 172_800 }],
  });
  expect(bar).toMatchObject({
    from: Date.parse(day(10)),
    bars: [
      { tone: 'success' },
      { tone: 'neutral', end: Date.parse(day(11)) },
      { tone: 'danger', end: Infinity, hint: expect.stringContaining('Its host eu was unreachable') },
    ],
  });
});

test('the bar claims nothing about the time before the record', () => {
  const report: Report = { time: day(1), state: 'Up', listedSince: day(1) };
  const bar = availabilityBar(report);
  expect(bar?.from).toBeLessThan(Date.parse(day(1)));
  expect(bar?.bars).toMatchObject([{ start: Date.parse(day(1)) }]);
  expect(availabilityBar({ time: day(1), state: 'NotStarted' })).toBeUndefined();
});
