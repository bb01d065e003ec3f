import { createHmac } from 'node:crypto';
import { once } from 'node:events';
import { readFileSync } from 'node:fs';
import { createServer } from 'node:http';
import { text } from 'node:stream/consumers';
import type { Page } from '@playwright/test';
import { expectAccessible } from './axe';
import { expect, hanse, LOFT, signIn, test, uniqueName } from './fixtures';
import { WEBHOOK_RECEIVER } from './installation';

const project = uniqueName('services');
const TENANTS = `${LOFT}/namespaces/p-${project}/virtualclusterinstances`;
const PRICES = '/apis/hanse.dev/v1/pricelists/default';
/** Credentials of a member with the role User, who has the project's name and owns the tenant cluster `shop`. */
const member = { accessKey: '' };

test.beforeAll(async ({ api }) => {
  await hanse('project', 'create', project);
  await hanse('user', 'create', project);
  await hanse('member', 'add', '--project', project, '--user', project, '--role', 'user');
  member.accessKey = (await hanse('key', 'create', '--user', project)).trim();
  // A tenant cluster has data only after it has run. Then it sleeps, which costs no process.
  const values = 'snapshots: {auto: {schedule: "0 3 29 2 *"}}';
  await api('POST', TENANTS, {
    metadata: { name: 'shop' },
    spec: { owner: { user: project }, simulatedNodes: 0, template: { helmRelease: { values } } },
  });
  await expect.poll(async () => (await api('GET', `${TENANTS}/shop`)).status?.phase).toBe('Ready');
  await hanse('sleep', 'shop', '--project', project);
});

test.afterAll(async () => {
  await hanse('project', 'delete', project, '--yes');
  await hanse('user', 'delete', project, '--yes');
});

const button = (page: Page, name: string) => page.getByRole('button', { name, exact: true });
const submit = (page: Page) => page.getByRole('dialog').locator('[type=submit]');
const row = (page: Page, hasText: string) => page.getByRole('row').filter({ hasText });

async function chooseAction(page: Page, rowText: string, action: string) {
  await row(page, rowText).getByRole('button', { name: 'Actions for' }).click();
  await page.getByRole('menuitem', { name: action, exact: true }).click();
}

test('a member takes, restores, clones and deletes a snapshot', async ({ context, page, api }) => {
  await signIn(context, member);
  await page.goto(`/ui/tenants/${project}/shop/snapshots`);
  await expect(page.getByText('0 3 29 2 *')).toBeVisible();
  await button(page, 'Take snapshot').click();
  await page.getByLabel('Note').fill('known good');
  await submit(page).click();
  await expect(row(page, 'known good')).toContainText('Completed');

  await chooseAction(page, 'known good', 'Restore');
  await expect(submit(page)).toBeDisabled();
  await page.getByLabel('Type shop to confirm').fill('shop');
  await expectAccessible(page);
  await submit(page).click();
  await expect(button(page, 'Undo')).toBeVisible();
  const { restore, phase } = (await api('GET', `${TENANTS}/shop`)).status;
  expect([restore.phase, phase]).toEqual(['Completed', 'Sleeping']);
  await expect(row(page, 'known good')).toContainText(restore.snapshot);
  await button(page, restore.snapshot).click();
  await expect(page.getByRole('dialog')).toContainText('known good');
  await page.goBack();

  await chooseAction(page, restore.safetySnapshot, 'Delete');
  await submit(page).click();
  await expect(row(page, restore.safetySnapshot)).toBeHidden();
  await expect(button(page, 'Undo')).toBeHidden();

  await chooseAction(page, 'known good', 'Clone');
  await expect(submit(page)).toBeDisabled();
  await page.getByLabel('Name of the clone').fill('shop');
  await expect(page.getByRole('dialog').getByRole('alert')).toContainText('already exists');
  await page.getByLabel('Name of the clone').fill('copy');
  await submit(page).click();
  await expect(page).toHaveURL(`/ui/tenants/${project}/copy/snapshots`);
  await expect(page.getByText(`from snapshot ${restore.snapshot} of shop`)).toBeVisible();
  await api('DELETE', `${TENANTS}/copy`);
});

test('a member reads and downloads the cost of their project only', async ({ context, page }) => {
  const exported = () => hanse('cost', '--project', project, '-o', 'csv');
  await expect.poll(exported).toContain('shop');
  await signIn(context, member);
  await page.goto('/ui/');
  await expect(page.getByRole('figure', { name: /^Cost \$/ })).toBeVisible();
  await page.getByRole('link', { name: 'Cost details' }).click();
  await page.getByRole('group', { name: 'Cost per hour' }).focus();
  await expect(page.getByRole('group', { name: 'Cost per hour' })).toContainText(/\d\d:00 UTC/);

  const downloaded = page.waitForEvent('download');
  await button(page, 'Download CSV').click();
  const csv = readFileSync(await (await downloaded).path(), 'utf8').replaceAll('"', '');
  expect(csv.split('\r\n')[0]).toBe((await exported()).split('\n')[0]);
  expect(csv).toContain(`,user:${project},`);

  await page.getByText('By project').click();
  await expect(page).toHaveURL('/ui/cost?period=24h&by=project');
  await expect(page.getByRole('table', { name: 'Costs' }).locator('tbody').getByRole('button')).toHaveText([project]);
  await button(page, project).click();
  await button(page, 'shop').click();
  await expect(page).toHaveURL(`/ui/cost?period=24h&project=${project}&tenant=shop`);

  await page.goto('/ui/cost?project=default');
  await expect(page.getByText('You do not have access to this')).toBeVisible();
  await page.getByRole('link', { name: 'Prices' }).click();
  await expect(page.getByText('0.10 USD')).toBeVisible();
  await expect(button(page, 'Save')).toBeHidden();
});

test('an administrator sets a price, and changes it again', async ({ page, api }) => {
  await page.goto('/ui/cost/prices');
  const field = page.getByLabel('Control plane, per hour');
  await field.fill('free');
  await button(page, 'Save').click();
  await expect(field).toHaveAccessibleDescription(/Must be a number/);
  for (const price of ['0.25', '0.30']) {
    await field.fill(price);
    const saved = page.waitForResponse((response) => response.url().includes('fieldManager'));
    await button(page, 'Save').click();
    await saved;
    await expect(button(page, 'Discard')).toBeHidden();
    expect((await api('GET', PRICES)).spec.controlPlaneHour).toBe(price);
    await expect(page.getByLabel('View as')).toContainText('Changes');
  }
  await api('DELETE', PRICES);
});

test('a new webhook signs its test event with the secret that the form showed', async ({ page }) => {
  await page.goto(`/ui/projects/${project}/integrations?create=true`);
  const secret = await page.getByRole('group', { name: 'signing secret' }).innerText();
  const url = page.getByRole('textbox', { name: 'URL' });
  await page.getByRole('textbox', { name: 'Name' }).fill('pager');
  await page.getByLabel('A snapshot has failed').check();
  await url.fill('https://127.0.0.1:1/');
  await submit(page).click();
  await expect(url).toHaveAccessibleDescription(/not allowed/);
  await url.fill(WEBHOOK_RECEIVER.href);
  await submit(page).click();
  await chooseAction(page, 'pager', 'Send test event');
  await expect(page.getByText('The test of pager has failed')).toBeVisible();

  const receiver = createServer(async (request, response) => {
    const { 'webhook-id': id, 'webhook-timestamp': time, 'webhook-signature': signature } = request.headers;
    const key = Buffer.from(secret.replace('whsec_', ''), 'base64');
    const digest = createHmac('sha256', key)
      .update(`${id}.${time}.${await text(request)}`)
      .digest('base64');
    response.writeHead(signature === `v1,${digest}` ? 204 : 401).end();
  });
  await once(receiver.listen(Number(WEBHOOK_RECEIVER.port), WEBHOOK_RECEIVER.hostname), 'listening');
  try {
    // An edit must keep the secret, which the form no longer has.
    await button(page, 'pager').click();
    await page.getByLabel('A quota is nearly used').check();
    await submit(page).click();
    await chooseAction(page, 'quota.nearly_used', 'Send test event');
    await expect(page.getByText('The test of pager has succeeded')).toBeVisible();
  } finally {
    receiver.close();
  }
  await chooseAction(page, 'pager', 'Delete');
  await page.getByLabel('Type pager to confirm').fill('pager');
  await submit(page).click();
  await expect(page.getByText('No webhooks yet')).toBeVisible();
});

test('a member sees where Argo CD runs, and finds its fields in the API reference', async ({ context, page, api }) => {
  await signIn(context, member);
  await page.goto(`/ui/projects/${project}/integrations`);
  await expect(page.getByRole('region', { name: 'Webhooks' })).toContainText("Only the project's administrators");
  const card = page.getByRole('region', { name: 'Argo CD' });
  await expect(card).toContainText('not enabled');
  await api('PATCH', `${TENANTS}/shop`, { metadata: { labels: { 'loft.sh/import-argocd': 'true' } } });
  const sso = { enabled: true, host: 'argocd.example.com' };
  const argoCD = { enabled: true, virtualClusterInstance: 'shop', sso };
  await api('PATCH', `${LOFT}/projects/${project}`, { spec: { argoCD } });
  await expect(card.getByRole('link')).toHaveText(['shop']);
  await expect(card).toContainText('Not synced');
  await expect(card).toContainText(sso.host);

  await page.getByRole('link', { name: 'API reference' }).click();
  await page.getByRole('link', { name: 'Fields' }).click();
  await page.getByLabel('Search fields').fill('argocd.namespace project management.loft.sh');
  await page.getByRole('link', { name: 'spec.argoCD.namespace' }).click();
  await expect(page.getByRole('region', { name: 'Fields' })).toContainText('Namespace in which Argo CD runs');
  await expect(page.getByRole('region', { name: 'Requests' })).toContainText('/projects/{name}/templates');
});
