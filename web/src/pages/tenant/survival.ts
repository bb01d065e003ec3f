import type { Tenant } from '@/api/resources';
import { sentence } from '@/lib/format';

export type Survival = NonNullable<NonNullable<Tenant['status']>['survival']>;

/** The known levels, lowest first. */
const LEVELS = new Map([
  ['Nothing', 'No further failure'],
  ['Server', 'The loss of a server'],
  ['Region', 'The loss of a region'],
]);

const rank = (level = '') => [...LEVELS.keys()].indexOf(level);

/** Returns true unless the server could not tell what a tenant cluster survives. */
export function isKnown({ level }: Survival): boolean {
  return rank(level) >= 0;
}

/** Returns the labels and texts that say what a tenant cluster survives. */
export function describeSurvival(survival: Survival): [string, string][] {
  const { level = '', objects = '', reason, caveats = [] } = survival;
  const facts: [string, string][] = [['Survives', LEVELS.get(level) ?? 'Unknown']];

  if (reason) facts.push([isKnown(survival) ? 'Why not more' : 'Why', sentence(reason)]);
  if (rank(objects) > Math.max(rank(level), 0)) facts.push(['Its objects survive', LEVELS.get(objects) ?? '']);
  if (caveats.length > 0) facts.push(['Not covered', caveats.join(' ')]);
  return facts;
}
