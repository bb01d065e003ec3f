import { join } from 'node:path';
import { test } from './fixtures';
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
  { width: 1024, height: 768 },
];

/** Directory for images of every page. If it is unset, the images of the documentation are written. */
const everyPage = process.env.HANSE_SCREENSHOTS;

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
      await page.screenshot({ path: join(import.meta.dirname, '../../docs/images', `${name}.png`) });
    });
  }
}
