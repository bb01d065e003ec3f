import type { Page } from '@playwright/test';
import { signedInUser, test, UI_HEADER } from './accounts';
import { hostilePage, leaveCanary, planAttacks, removeForgedTeams, TENANT, type Plan } from './attacks';
import { expect } from './fixtures';

/** A page behind the Service proxy, on the gateway's own origin. */
const APP = `${TENANT}/api/v1/namespaces/default/services/web:80/proxy/`;

/**
 * Opens the hostile page at the tenant's URL, as if the browser had got past the 401. Simulated pods serve nothing, so
 * the status, type and body are ours. The other headers are the gateway's, with `weaken` applied to the policy.
 */
async function openHostilePage(page: Page, plan: Plan, weaken = (policy: string) => policy): Promise<void> {
  const { 'content-length': _, ...headers } = (await page.request.get(APP, { headers: UI_HEADER })).headers();
  headers['content-security-policy'] = weaken(headers['content-security-policy'] ?? '');
  await page.route(`**${APP}`, (route) =>
    route.fulfill({ headers, contentType: 'text/html', body: hostilePage(plan) }),
  );
  await leaveCanary(page);
  await page.goto(APP);
}

test.describe('a page of a tenant', () => {
  let plan: Plan;
  test.beforeEach(async ({ page, baseURL, account }) => {
    plan = await planAttacks(page.request, baseURL!, account.accessKey);
  });

  test('is not served to a visitor who follows a link', async ({ page }) => {
    // The same session reaches the tenant in a request of the UI.
    expect(await (await page.request.get(APP, { headers: UI_HEADER })).text()).toContain('are simulated');
    await page.goto('/ui/profile');
    const [response] = await Promise.all([
      page.waitForResponse(`**${APP}`),
      page.evaluate((url) => location.assign(url), APP),
    ]);
    expect(await response.request().allHeaders()).toMatchObject({ cookie: expect.stringContaining('hanse-session') });
    expect(response.status()).toBe(401);
  });

  test('runs no script, and has no origin', async ({ page }) => {
    await openHostilePage(page, plan);
    await expect(page.getByRole('status')).toHaveText('No script ran');
    expect(await page.evaluate(() => origin)).toBe('null');
  });

  test('cannot act with the session even if its scripts run', async ({ page, api }) => {
    const visitor = await signedInUser(page);
    await openHostilePage(page, plan, (policy) => policy.replace('sandbox', 'sandbox allow-scripts allow-forms'));
    await expect.soft(page.getByRole('status')).toHaveText('Succeeded: nothing');
    expect(await removeForgedTeams(api, plan)).toEqual([]);
    expect(await signedInUser(page)).toBe(visitor);
  });

  test('would succeed without the sandbox, which shows that the attacks are real', async ({ page, api, account }) => {
    await openHostilePage(page, plan, () => '');
    await expect.soft(page.getByRole('status')).toHaveText('Succeeded: storage read write exec link signOut signIn');
    expect(await removeForgedTeams(api, plan)).toEqual(['write']);
    expect(await signedInUser(page)).toBe(account.name);
  });
});
