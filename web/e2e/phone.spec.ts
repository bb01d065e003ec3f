import { expect, test } from './fixtures';
import { PAGES } from './pages';
import { visit } from './visit';

const MAIN_PAGES = [
  'overview',
  'tenant-clusters',
  'create-tenant-parameters',
  'create-tenant-review',
  'tenant',
  'tenant-load',
  'tenant-snapshots',
  'tenant-deployment',
  'load',
  'projects',
  'enrol-agent',
  'template-pools',
];
const WIDTH = 390;

test.use({ viewport: { width: WIDTH, height: 844 } });

test('the main pages fit on a phone', async ({ page }) => {
  for (const name of MAIN_PAGES) {
    await visit(page, PAGES[name] ?? name);
    const layout = await page.evaluate(() => ({
      width: document.documentElement.scrollWidth,
      titleHeight: document.querySelector('h1')?.getBoundingClientRect().height,
      drawers: [...document.querySelectorAll('[role=dialog]')].filter((each) => each.scrollWidth > each.clientWidth)
        .length,
    }));
    expect(layout, name).toMatchObject({ width: WIDTH, drawers: 0 });
    // A squeezed title wraps.
    expect(layout.titleHeight, name).toBeLessThan(40);
  }
  await page.getByRole('button', { name: 'Menu', exact: true }).click();
  await page.getByRole('navigation').getByRole('link', { name: 'Tenant clusters', exact: true }).first().click();
  await expect(page.getByRole('table', { name: 'Tenant clusters' }).getByRole('row').nth(8)).toBeInViewport();
});

test('the main button and column of a table need no sideways scrolling', async ({ page }) => {
  await visit(page, '/apps');
  await expect(page.getByRole('button', { name: 'Install app' })).toBeInViewport({ ratio: 1 });
  await visit(page, '/projects/ml-research/members');
  await expect(page.getByRole('cell', { name: 'Viewer' })).toBeInViewport();
});
