import type { Page, Request } from '@playwright/test';
import { expect } from './fixtures';

export const THEMES = ['light', 'dark'] as const;
export type Theme = (typeof THEMES)[number];

/** Titles of the states that take the place of a page's content. */
const FAILURE = /^(Page not found|Not found|This (page )?could not be (loaded|shown)|You do not have access to this)$/;

/** Returns true if the page at this path is for visitors without a session. */
export function isPublic(path: string): boolean {
  return /^\/(sign-in|reset-password)/.test(path);
}

/** Returns the sidebar's indicator of whether the page is live. */
export function connectionStatus(page: Page) {
  return page.getByRole('status', { name: 'Connection' });
}

/** Waits until the page is painted with its fonts, and no transition is under way. */
export async function painted(page: Page): Promise<void> {
  await page.evaluate(async () => {
    await document.fonts.ready;
    await new Promise((resolve) => requestAnimationFrame(() => requestAnimationFrame(resolve)));
    const finite = document.getAnimations().filter(({ effect }) => effect?.getComputedTiming().endTime !== Infinity);
    await Promise.allSettled(finite.map((animation) => animation.finished));
  });
}

/** Opens a path below /ui and waits until it shows all its data. Fails if it shows an error instead. */
export async function visit(page: Page, path: string): Promise<void> {
  // Playwright's "networkidle" never comes, because watches stay open.
  const pending = new Set<Request>();
  const isStream = (request: Request) => /\/heartbeat|[?&](watch|follow)=true/.test(request.url());
  page.on('request', (request) => isStream(request) || pending.add(request));
  page.on('requestfinished', (request) => pending.delete(request));
  page.on('requestfailed', (request) => pending.delete(request));

  await page.goto(`/ui${path}`);
  await expect(page.locator('h1').first()).toBeVisible();
  // An open dialog hides the sidebar from role queries.
  if (!isPublic(path)) await expect(page.locator('[aria-label=Connection]')).toContainText('Live');
  const outstanding = async () => {
    const before = [...pending];
    await painted(page);
    const spinners = await page.locator('[aria-busy=true]').count();
    return { spinners, requests: [...before, ...pending].map((request) => request.url()) };
  };
  await expect.poll(outstanding, { intervals: [100] }).toEqual({ spinners: 0, requests: [] });
  await expect(page.getByText(FAILURE)).toHaveCount(0);
}

/** Changes the system's color scheme, which the UI follows. */
export async function setTheme(page: Page, theme: Theme): Promise<void> {
  await page.emulateMedia({ colorScheme: theme });
  await expect(page.locator('html')).toHaveAttribute('data-mantine-color-scheme', theme);
  await painted(page);
}
