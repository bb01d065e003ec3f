/** Returns up to five round values, from 0 to at least `max`. */
export function axisTicks(max: number): number[] {
  if (max <= 0) return [0];
  const magnitude = 10 ** Math.floor(Math.log10(max / 4));
  const step = magnitude * ([1, 2, 2.5, 5].find((factor) => factor * magnitude * 4 >= max) ?? 10);
  return Array.from({ length: Math.ceil(max / step) + 1 }, (_, index) => index * step);
}

/** A span of time, in milliseconds since the epoch. */
export interface Span {
  start: number;
  end: number;
}

/** Returns the position of a span on an axis from `from` to `to`, in percent. */
export function position({ start, end }: Span, from: number, to: number): { left: number; width: number } {
  const percent = (time: number) => Math.min(Math.max(((time - from) / (to - from)) * 100, 0), 100);
  return { left: percent(start), width: Math.max(percent(end) - percent(start), 0) };
}
