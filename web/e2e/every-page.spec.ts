import { expectAccessible, seriousViolations } from './axe';
import { expect, test } from './fixtures';
import { BASE_URL } from './installation';
import { PAGES } from './pages';
import { isPublic, visit } from './visit';

for (const [name, path] of Object.entries(PAGES)) {
  test.describe(() => {
    test.use({ signedIn: !isPublic(path) });
    test(`${name} is accessible in both themes and loads nothing from other hosts`, async ({ page }) => {
      const origins = new Set<string>();
      page.on('request', (request) => origins.add(new URL(request.url()).origin));
      await visit(page, path);
      await expectAccessible(page);
      expect([...origins]).toEqual([new URL(BASE_URL).origin]);
    });
  });
}

test('the accessibility check reports a button without a name', async ({ page }) => {
  await visit(page, '/profile');
  await page.getByRole('main').evaluate((main) => main.prepend(document.createElement('button')));
  expect(await seriousViolations(page)).toContainEqual(expect.stringMatching(/^button-name:/));
});
