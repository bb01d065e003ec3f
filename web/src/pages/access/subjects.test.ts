import { expect, test } from 'vitest';
import { subjectOptions, type SubjectOption } from './subjects';

const KNOWN: SubjectOption[] = [
  { kind: 'User', name: 'anna' },
  { kind: 'User', name: 'zoe', displayName: 'Zoe Mann' },
  { kind: 'User', name: 'anna' },
  { kind: 'User', name: 'na' },
  { kind: 'Team', name: 'annex' },
];

test.each([
  ['', false, ['anna', 'na', 'zoe']],
  ['ANN', false, ['anna', 'zoe']],
  ['na', true, ['na', 'anna']],
  ['bob', false, []],
  ['bob', true, ['bob']],
  ['not a name', true, []],
])('searching for %j, with typed names %s, offers %j', (search, allowTyped, names) => {
  expect(subjectOptions(KNOWN, 'User', search, allowTyped).map(({ name }) => name)).toEqual(names);
});
