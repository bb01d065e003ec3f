import type { Region } from '@/api/resources';
import type { Group } from './health';

/** Returns the name of the region that should lead a group. */
export function preferredRegion(regions: readonly Region[], group: Group): string | undefined {
  return regions.find(({ spec }) => spec?.leaderPreference?.includes(group))?.metadata.name;
}

/** Returns the changes after which only `chosen`, or no region, prefers to lead a group. Removals come first. */
export function preferenceChanges(regions: readonly Region[], group: Group, chosen: string | undefined) {
  return regions
    .flatMap((region) => {
      const current = region.spec?.leaderPreference ?? [];
      const wanted = region.metadata.name === chosen;
      if (current.includes(group) === wanted) return [];
      return [{ region, groups: wanted ? [...current, group].toSorted() : current.filter((other) => other !== group) }];
    })
    .toSorted((a, b) => Number(a.groups.includes(group)) - Number(b.groups.includes(group)));
}
