import { gzipSync } from 'node:zlib';
import type { Response } from '@playwright/test';
import { expect, test } from './fixtures';
import { isPublic, visit } from './visit';

/** Most JavaScript, in gzipped bytes, that a browser with an empty cache may load to show an entry page. */
const BUDGET = 250_000;

for (const path of ['/sign-in', '/', '/tenants']) {
  test.describe(() => {
    test.use({ signedIn: !isPublic(path) });
    test(`the scripts of ${path} stay within the budget`, async ({ page }) => {
      const scripts = new Map<string, Response>();
      page.on('response', (response) => response.url().endsWith('.js') && scripts.set(response.url(), response));
      await visit(page, path);
      let total = 0;
      for (const response of scripts.values()) total += gzipSync(await response.body(), { level: 9 }).length;
      console.log(`${path}: ${scripts.size} scripts, ${Math.round(total / 1000)} KB gzipped`);
      expect(scripts.size).toBeGreaterThan(0);
      expect(total).toBeLessThan(BUDGET);
    });
  });
}

test('the root leads to the UI, whose scripts are compressed and cached', async ({ request }) => {
  const index = await request.get('/');
  expect(new URL(index.url()).pathname).toBe('/ui/');
  const [script = 'no script'] = /\/ui\/assets\/[^"]+\.js/.exec(await index.text()) ?? [];
  expect((await request.get(script)).headers()).toMatchObject({
    'content-encoding': 'gzip',
    'cache-control': expect.stringContaining('immutable'),
  });
});

// This also shows that the fixtures notice what fails every other test.
test('the policy blocks injected scripts and requests to other hosts @main', async ({ page, problems }) => {
  await visit(page, '/profile');
  await page.evaluate(() => {
    document.head.append(
      Object.assign(document.createElement('script'), { textContent: 'document.body.dataset.injected = "yes"' }),
      // Tenants control the responses below /kubernetes, although these have the UI's origin.
      Object.assign(document.createElement('script'), { src: '/kubernetes/script.js' }),
    );
    new Image().src = 'https://other.invalid/image';
    // Nothing handles the rejection.
    void fetch('https://other.invalid/data');
  });
  await expect
    .poll(() => problems.toSorted())
    .toEqual([
      'CSP connect-src blocked https://other.invalid/data',
      'CSP img-src blocked https://other.invalid/image',
      expect.stringMatching(/^CSP script-src-elem blocked https:.*\/kubernetes\/script\.js$/),
      'CSP script-src-elem blocked inline',
      expect.stringContaining('Failed to fetch'),
    ]);
  await expect(page.locator('body')).not.toHaveAttribute('data-injected');
  problems.length = 0;
});
