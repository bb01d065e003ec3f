import type { Page } from '@playwright/test';
import { expectAccessible } from './axe';
import { expect, test } from './fixtures';
import { visit } from './visit';

async function search(page: Page, text: string) {
  const palette = page.getByRole('dialog', { name: 'Command palette' });
  await expect(palette).toBeHidden();
  await page.keyboard.press('Control+k');
  await expect(palette.getByLabel('Search')).toBeFocused();
  await page.keyboard.type(text);
  return palette;
}

test('the command palette opens objects and pages, and runs actions, from the keyboard', async ({ page }) => {
  await visit(page, '/profile');
  // The user types faster than the tenant clusters load.
  let release = () => {};
  const typed = new Promise<void>((resolve) => (release = resolve));
  await page.route(/virtualclusterinstances/, (route) => typed.then(() => route.fallback()), { times: 1 });
  const palette = await search(page, 'finetune research');
  release();
  await expect(palette.getByRole('button')).toHaveText([/llm-finetune.*Tenant cluster in ml-research/]);
  await expectAccessible(page);
  await page.keyboard.press('Enter');
  await expect(page).toHaveURL('/ui/tenants/ml-research/llm-finetune');

  await search(page, 'regions');
  await page.keyboard.press('Enter');
  await expect(page.getByRole('heading', { level: 1 })).toHaveText('Regions');

  await search(page, 'light theme');
  await page.keyboard.press('Enter');
  await page.reload();
  await expect(page.locator('html')).toHaveAttribute('data-mantine-color-scheme', 'light');
});

test('shortcuts open pages and the help, but not while the user types', async ({ page }) => {
  await visit(page, '/');
  const palette = await search(page, 'gt?');
  await expect(palette.getByText('Nothing matches.')).toBeVisible();
  await page.keyboard.press('Escape');
  await expect(palette).toBeHidden();
  await expect(page).toHaveURL('/ui/');

  await page.keyboard.type('gp');
  await expect(page).toHaveURL('/ui/projects');
  await page.keyboard.press('?');
  await expect(page.getByRole('dialog', { name: 'Keyboard shortcuts' })).toContainText('Go to Projects');
});
