import type { Tone } from '@/components/Badge';
import { plural } from '@/lib/format';

/** What happens to an object, in the order in which the groups are shown. */
const OUTCOMES = {
  Failed: { tone: 'danger', planned: 'cannot be restored', done: 'could not be restored' },
  Overwrite: { tone: 'warning', planned: 'will be overwritten', done: 'overwritten' },
  Create: { tone: 'success', planned: 'will be created', done: 'created' },
  Differs: { tone: 'warning', planned: 'changed since, and will be kept', done: 'changed since, and kept' },
  Unchanged: { tone: 'neutral', planned: 'unchanged', done: 'unchanged' },
  LeftOut: { tone: 'neutral', planned: 'left out', done: 'left out' },
} as const;
export type Outcome = keyof typeof OUTCOMES;

// The result is not stored, so it is not in the OpenAPI documents. These types follow
// api/src/services/namespace_restore.rs.
export interface RestoredObject {
  apiVersion: string;
  kind: string;
  name: string;
  outcome: Outcome;
  message?: string;
}

export interface NamespaceRestore {
  namespace: string;
  dryRun?: boolean;
  warnings?: string[];
  objects?: RestoredObject[];
}

export interface OutcomeGroup {
  outcome: Outcome;
  tone: Tone;
  summary: string;
  objects: RestoredObject[];
}

/** Groups the objects by outcome, the most important first. */
export function groupOutcomes({ objects: all = [], dryRun }: NamespaceRestore): OutcomeGroup[] {
  return (Object.keys(OUTCOMES) as Outcome[]).flatMap((outcome) => {
    const objects = all.filter((object) => object.outcome === outcome);
    if (objects.length === 0) return [];

    const { tone, planned, done } = OUTCOMES[outcome];
    return { outcome, tone, objects, summary: `${plural(objects.length, 'object')} ${dryRun ? planned : done}` };
  });
}

export function hasOutcome({ objects = [] }: NamespaceRestore, ...outcomes: Outcome[]): boolean {
  return objects.some(({ outcome }) => outcomes.includes(outcome));
}
