import { expect, test } from 'vitest';
import { groupOutcomes, type Outcome } from './namespace';

const OUTCOMES: Outcome[] = ['Create', 'LeftOut', 'Create', 'Failed'];
const objects = OUTCOMES.map((outcome) => ({ apiVersion: 'v1', kind: 'ConfigMap', name: 'a', outcome }));

test.each([
  [true, ['1 object cannot be restored', '2 objects will be created', '1 object left out']],
  [false, ['1 object could not be restored', '2 objects created', '1 object left out']],
])('failures come first, and a preview does not read like a result (dry run: %s)', (dryRun, summaries) => {
  expect(groupOutcomes({ namespace: 'prod', dryRun, objects }).map(({ summary }) => summary)).toEqual(summaries);
});
