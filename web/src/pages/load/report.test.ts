import { expect, test } from 'vitest';
import { describeUse, formatLatency, formatMinute, formatNumber, gapsOf, type Minute, type Workload } from './report';

test('small figures do not become zero, and a missing latency is not one', () => {
  expect([0, 0.003, 1.256, 1234.5].map(formatNumber)).toEqual(['0', '<0.01', '1.26', '1,235']);
  expect([undefined, 4.1, 180.4, 2500].map(formatLatency)).toEqual(['–', '4.1 ms', '180 ms', '2.5 s']);
});

test.each<[Partial<Workload>, string]>([
  [{ cpuMillis: 120 }, '120 used, 1500 requested'],
  [{ cpuMillis: 0 }, '0 used, 1500 requested'],
  [{ cpuMillis: 120, measuredPods: 1 }, '120 used by 1 of 3 pods, 1500 requested'],
  [{ measuredPods: 0 }, 'Not measured, 1500 requested'],
  [{ cpuMillis: 120, requestedCpuMillis: 0 }, '120 used, no request'],
])('the use of %j is described beside its request', (changes, text) => {
  const workload = { pods: 3, measuredPods: 3, requestedCpuMillis: 1500, requestedMemoryBytes: 1, ...changes };
  expect(describeUse(workload, 'cpu', String)).toBe(text);
});

test('a gateway that is silent, or was restarted within the charts, is named', () => {
  const gateways = [
    { name: 'eu-1', countingSince: '2027-01-01T09:00:00Z' },
    { name: 'us-1', countingSince: '2027-01-01T10:30:00Z' },
    { name: 'ap-1' },
  ];
  expect(gapsOf({ gateways, series: [{ time: '2027-01-01T10:00:00Z' } as Minute] })).toEqual([
    'Server ap-1 does not respond, so its requests are missing.',
    expect.stringMatching(/^Counting began at .+ on us-1\.$/),
  ]);
});

test('the clock is that of the locale', () => {
  const time = '2027-01-01T15:30:00Z';
  expect(formatMinute(time)).toBe(new Date(time).toLocaleTimeString(undefined, { timeStyle: 'short' }));
});

test('gateways that started together share one sentence', () => {
  const gateways = ['eu-1', 'us-1'].map((name) => ({ name, countingSince: '2027-01-01T10:30:00Z' }));
  expect(gapsOf({ gateways, series: [{ time: '2027-01-01T10:00:00Z' } as Minute] })).toEqual([
    expect.stringMatching(/^Counting began at .+ on all servers\.$/),
  ]);
});
