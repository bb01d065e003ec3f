import { expect, test } from 'vitest';
import { PAGES, spaceAndAppPages } from '../../e2e/pages';
import { PUBLIC_ROUTES, ROUTES } from './routes';

test.each(Object.keys({ ...ROUTES, ...PUBLIC_ROUTES }))('e2e/pages.ts has an example of %s', (route) => {
  const pattern = route.replace(/\/\{-\$\w+\}/g, '(/[^/?]+)?').replace(/\$\w+/g, '[^/?]+');
  expect([...Object.values(PAGES), ...spaceAndAppPages('project', 'name')]).toContainEqual(
    expect.stringMatching(`^${pattern}([?#]|$)`),
  );
});
