import type { RegionHealth } from './health';

/** The connection between two regions. */
export interface Link {
  from: string;
  to: string;
  /** Unset if no server of one region reaches a server of the other. */
  microseconds?: number;
}

function roundTripsTo(from: RegionHealth, to: RegionHealth): number[] {
  const responding = (region: RegionHealth) => region.servers.filter(({ state }) => state !== 'Offline');
  // Measurements of a server outlive it by a few seconds.
  const targets = new Set(responding(to).map(({ name }) => name));
  return responding(from)
    .flatMap(({ server }) => server.status?.roundTrips ?? [])
    .flatMap(({ server = '', microseconds }) => (targets.has(server) ? (microseconds ?? []) : []));
}

/** Returns the fastest round trip between two regions, or within one, in microseconds. */
export function roundTrip(a: RegionHealth, b: RegionHealth): number | undefined {
  const times = [...roundTripsTo(a, b), ...roundTripsTo(b, a)];
  return times.length > 0 ? Math.min(...times) : undefined;
}

/** Returns one link for each pair of regions that have servers. */
export function regionLinks(regions: RegionHealth[]): Link[] {
  return regions
    .filter(({ servers }) => servers.length > 0)
    .flatMap((a, index, all) =>
      all.slice(index + 1).map((b) => ({ from: a.name, to: b.name, microseconds: roundTrip(a, b) })),
    );
}

/** Formats microseconds as `0.4 ms` or `82 ms`. */
export function formatRoundTrip(microseconds: number): string {
  const milliseconds = Math.max(microseconds / 1000, 0.1);
  return `${milliseconds.toFixed(milliseconds < 9.95 ? 1 : 0)} ms`;
}
