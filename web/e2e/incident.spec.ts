/** A member's three questions: why is it slow, can I undo that, and was it up? */

import type { Page } from '@playwright/test';
import { UI_HEADER } from './accounts';
import { expectAccessible } from './axe';
import { expect, hanse, LOFT, signIn, test, uniqueName } from './fixtures';

const project = uniqueName('incident');
const TENANTS = `${LOFT}/namespaces/p-${project}/virtualclusterinstances`;
const SHOP = `/ui/tenants/${project}/shop`;
/** Time within which the history may misplace a change, and a second for rounding. */
const PRECISION_MS = 6000;
/** Credentials of a member with the role User, who has the project's name and owns the tenant cluster `shop`. */
const member = { accessKey: '' };

test.use({ timezoneId: 'UTC' });

test.beforeAll(async ({ api }) => {
  await hanse('project', 'create', project);
  await hanse('user', 'create', project);
  await hanse('member', 'add', '--project', project, '--user', project, '--role', 'user');
  member.accessKey = (await hanse('key', 'create', '--user', project)).trim();

  const values = 'snapshots: {auto: {historyHours: 24}}';
  await api('POST', TENANTS, {
    metadata: { name: 'shop' },
    spec: { owner: { user: project }, simulatedNodes: 0, template: { helmRelease: { values } } },
  });
  await expect
    .poll(async () => (await api('GET', `${TENANTS}/shop`)).status, { timeout: 240_000 })
    .toMatchObject({ phase: 'Ready', history: { since: expect.any(String) } });
});

test.beforeEach(({ context }) => signIn(context, member));

test.afterAll(async () => {
  await hanse('project', 'delete', project, '--yes');
  await hanse('user', 'delete', project, '--yes');
});

const button = (page: Page, name: string) => page.getByRole('button', { name, exact: true });

/** Sends a request to the core API of `shop`, as the member. */
function inShop(page: Page, method: string, path: string, data?: unknown) {
  const url = `/kubernetes/project/${project}/virtualcluster/shop/api/v1${path}`;
  return page.request.fetch(url, { method, data, headers: UI_HEADER });
}

/** Returns a time that the history can tell from all changes before and after this call. */
async function quietTime(): Promise<Date> {
  const time = Date.now() + PRECISION_MS;
  await expect.poll(() => Date.now()).toBeGreaterThan(time + PRECISION_MS);
  return new Date(time);
}

async function selectTime(page: Page, time: Date): Promise<void> {
  // The browser drops zero seconds from the value, and Playwright rejects a value that changes.
  await page.getByLabel('Time (UTC)').fill(time.toISOString().slice(0, 19).replace(/:00$/, ''));
}

test('a member finds who loads their tenant cluster, and sees no other', async ({ page }) => {
  await page.goto('/ui/load');
  const tenants = page.getByRole('table', { name: 'Load of tenant clusters' }).getByRole('link');
  await expect(tenants).toHaveText(['shop']);
  await tenants.click();
  await expect(page).toHaveURL(`${SHOP}/load`);

  const caller = page.getByRole('table', { name: 'Top callers' }).getByRole('row', { name: 'list pods' });
  await expect(async () => {
    await Promise.all(Array.from({ length: 10 }, () => inShop(page, 'GET', '/pods')));
    await expect(caller.first()).toContainText(project, { timeout: 1000 });
  }).toPass({ timeout: 180_000 });
  await expect(page.getByRole('table', { name: 'Largest resources' })).toContainText('clusterroles');

  const latency = page.getByRole('group', { name: 'Mean latency by stage' });
  await latency.focus();
  await expect(latency).toContainText(/API server [1-9]|API server 0\./);
  await expectAccessible(page);
});

test('a member restores a deleted namespace after a preview', async ({ page }) => {
  const settings = '/namespaces/prod/configmaps/settings';
  await expect(await inShop(page, 'POST', '/namespaces', { metadata: { name: 'prod' } })).toBeOK();
  const configMap = { metadata: { name: 'settings' }, data: { color: 'blue' } };
  await expect(await inShop(page, 'POST', '/namespaces/prod/configmaps', configMap)).toBeOK();
  const time = await quietTime();
  await inShop(page, 'DELETE', '/namespaces/prod');
  await expect.poll(async () => (await inShop(page, 'GET', '/namespaces/prod')).status()).toBe(404);

  await page.goto(`${SHOP}/snapshots`);
  await selectTime(page, new Date('2020-01-01T00:00:00Z'));
  await expect(page.getByText('The history does not have this time')).toBeVisible();
  await expect(button(page, 'Restore a namespace')).toBeDisabled();
  await selectTime(page, time);
  await expectAccessible(page);

  const dialog = page.getByRole('dialog');
  await button(page, 'Restore a namespace').click();
  await dialog.getByRole('textbox', { name: 'Namespace' }).fill('prod');
  await expect(button(page, 'Restore')).toBeDisabled();
  await button(page, 'Preview').click();
  await expect(dialog.getByRole('group').filter({ hasText: 'will be created' })).toContainText('ConfigMap settings');
  await expect(dialog).toContainText('The contents of volumes are not restored');
  await expectAccessible(page);
  expect((await inShop(page, 'GET', settings)).status()).toBe(404);

  await button(page, 'Restore').click();
  await expect(dialog.getByRole('status')).toHaveText('Namespace prod is restored.');
  expect((await (await inShop(page, 'GET', settings)).json()).data).toEqual(configMap.data);
});

test('a member restores everything to a time, and sees the outage that it caused', async ({ page, api }) => {
  const time = await quietTime();
  await expect(await inShop(page, 'POST', '/namespaces', { metadata: { name: 'mistake' } })).toBeOK();

  await page.goto(`${SHOP}/snapshots`);
  await selectTime(page, time);
  await button(page, 'Restore into a clone').click();
  await page.getByLabel('Name of the clone').fill('copy');
  await expect(page.getByRole('dialog').getByRole('status')).toContainText('copy can be created');
  await button(page, 'Cancel').click();

  await button(page, 'Restore everything').click();
  await page.getByLabel('Type shop to confirm').fill('shop');
  await button(page, 'Restore').click();
  await expect(page.getByText(/^Restored .* from the state at/)).toBeVisible();
  await expect.poll(async () => (await inShop(page, 'GET', '/namespaces/mistake')).status()).toBe(404);

  const report = () => api('GET', `${TENANTS}/shop/availability`);
  await expect.poll(async () => (await report()).state).toBe('Up');
  const outage = (await report()).outages.find(({ cause }: { cause: string }) => cause === 'Restore');
  await page.goto(SHOP);
  const card = page.getByRole('region', { name: 'Availability' });
  await expect(card).toContainText(outage.message, { ignoreCase: true });
  await expect(card.getByText(/^\d\d?(\.\d+)? %$/)).toBeVisible();
  await expect(card.getByRole('img', { name: /^[1-9]\d* outages? since/ })).toBeVisible();
  await expectAccessible(page);
});
