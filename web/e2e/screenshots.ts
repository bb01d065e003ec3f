import { join } from 'node:path';
import type { Page } from '@playwright/test';
import { expect, LOFT, test, type Api } from './fixtures';
import { createGpuPod } from './gpuPods';
import { PAGES } from './pages';
import { isPublic, setTheme, THEMES, visit, type Theme } from './visit';

/** The images of the documentation, by file name. */
const IMAGES: Record<string, { path: string; theme?: Theme }> = {
  'tenants-light': { path: '/tenants' },
  'tenants-dark': { path: '/tenants', theme: 'dark' },
  overview: { path: '/' },
  'create-tenant': { path: '/tenants/new?project=ml-research&template=ml-workspace&step=parameters' },
  tenant: { path: '/tenants/default/demo' },
  regions: { path: '/regions' },
  template: { path: '/templates/ml-workspace' },
};

const VIEWPORTS = [
  { width: 1440, height: 900 },
  { width: 390, height: 844 },
];

/** Directory for images of every page. If it is unset, the images of the documentation are written. */
const everyPage = process.env.HANSE_SCREENSHOTS;

const imagePath = (name: string) => join(import.meta.dirname, '../../docs/images', `${name}.png`);

/** Creates a tenant cluster whose pool gets nodes until it reaches its limit, and opens its Nodes tab. */
async function startTraining(page: Page, api: Api): Promise<void> {
  const project = 'ml-research';
  const name = 'training';
  const spec = { owner: { user: 'bob' }, templateRef: { name: 'gpu' }, parameters: 'gpus: 32' };
  await api('POST', `${LOFT}/namespaces/p-${project}/virtualclusterinstances`, { metadata: { name }, spec });
  const start = (pod: string, gpus: number, model: string) => createGpuPod(page, { project, name }, pod, gpus, model);
  await start('pretrain-0', 8, 'h100');
  await start('pretrain-1', 8, 'h100');
  await start('evaluate', 6, 'a100');
  await start('serve', 4, 'l4');
  await visit(page, `/tenants/${project}/${name}/nodes`);
  await expect(page.getByRole('region', { name: 'Pools' })).toContainText('28 of 32');
  await start('pretrain-2', 8, 'h100');
  await expect(page.getByRole('region', { name: 'Waiting pods' }).getByRole('listitem')).toHaveText([
    /PoolLimitReached/,
  ]);
}

if (everyPage) {
  for (const [name, path] of Object.entries(PAGES)) {
    test.describe(() => {
      test.use({ signedIn: !isPublic(path) });
      test(name, async ({ page }) => {
        await visit(page, path);
        for (const viewport of VIEWPORTS) {
          await page.setViewportSize(viewport);
          for (const theme of THEMES) {
            await setTheme(page, theme);
            await page.screenshot({ path: join(everyPage, `${name}-${theme}-${viewport.width}.png`) });
          }
        }
      });
    });
  }
} else {
  for (const [name, { path, theme = 'light' }] of Object.entries(IMAGES)) {
    test(name, async ({ page }) => {
      await visit(page, path);
      await setTheme(page, theme);
      await page.screenshot({ path: imagePath(name) });
    });
  }
  // These come last, so that the other images show only the demo data.
  test('node-pools', async ({ page, api }) => {
    await startTraining(page, api);
    await expect(page.getByRole('region', { name: 'Pools' })).toContainText('4 of 4');
    await expect(page.getByRole('row').filter({ has: page.getByRole('cell', { name: '0', exact: true }) })).toHaveCount(
      0,
    );
    await setTheme(page, 'light');
    await page.screenshot({ path: imagePath('node-pools') });
  });
  test('cost', async ({ page }) => {
    await visit(page, '/cost?period=24h');
    await expect(page.getByRole('list', { name: 'Legend' })).toContainText('Nodes');
    await setTheme(page, 'light');
    await page.screenshot({ path: imagePath('cost') });
  });
}
