import { expect, test } from 'vitest';
import { describeSurvival, type Survival } from './survival';

test.each<[Survival, string]>([
  [{ level: 'Region', objects: 'Region' }, 'Survives: The loss of a region'],
  [
    { level: 'Server', objects: 'Server', reason: 'r', caveats: ['A.', 'B.'] },
    'Survives: The loss of a server; Why not more: R; Not covered: A. B.',
  ],
  [
    { level: 'Nothing', objects: 'Region', reason: 'r' },
    'Survives: No further failure; Why not more: R; Its objects survive: The loss of a region',
  ],
  [{ level: 'Unknown', objects: 'Nothing', reason: 'r' }, 'Survives: Unknown; Why: R'],
  [{}, 'Survives: Unknown'],
])('%j is described as "%s"', (survival, expected) => {
  const lines = describeSurvival(survival).map((fact) => fact.join(': '));
  expect(lines.join('; ')).toBe(expected);
});
