import { expect, test } from 'vitest';
import { grantedProjects, withProjects } from './grants';

test('a grant that remains keeps the UID of its project', () => {
  const projects = [
    { name: 'shop', uid: '1' },
    { name: 'lab', uid: '2' },
  ];
  const changed = withProjects({ metadata: { name: 'mail' }, spec: { projects } }, ['shop', 'bank']);
  expect(changed.spec?.projects).toEqual([{ name: 'shop', uid: '1' }, { name: 'bank' }]);
  expect(grantedProjects(changed)).toEqual(['shop', 'bank']);
  expect(withProjects(changed, []).spec?.projects).toBeUndefined();
});
