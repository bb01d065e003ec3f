import { expect, test } from 'vitest';
import { axisTicks, position } from './axis';

test.each([
  [0, [0]],
  [1, [0, 0.25, 0.5, 0.75, 1]],
  [41, [0, 20, 40, 60]],
  [2100, [0, 1000, 2000, 3000]],
])('an axis up to %d has round ticks that cover it', (max, ticks) => {
  expect(axisTicks(max)).toEqual(ticks);
});

test.each([
  [25, 50, { left: 25, width: 25 }],
  [-50, 50, { left: 0, width: 50 }],
  [75, Infinity, { left: 75, width: 25 }],
  [110, 120, { left: 100, width: 0 }],
])('a span from %d to %d stays on the axis', (start, end, expected) => {
  expect(position({ start, end }, 0, 100)).toEqual(expected);
});
