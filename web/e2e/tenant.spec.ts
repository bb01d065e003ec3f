import { readFileSync } from 'node:fs';
import type { BrowserContext, Page } from '@playwright/test';
import { parse } from 'yaml';
import { expect, hanse, LOFT, signIn, test, uniqueName, type Api } from './fixtures';

const project = uniqueName('detail');
const owner = `${project}-owner`;
const viewer = `${project}-viewer`;
const guest = `${project}-guest`;
const keys = new Map<string, string>();
const TENANTS = `${LOFT}/namespaces/p-${project}/virtualclusterinstances`;
const TEMPLATE = { templateRef: { name: 'standard', version: '1.0.0' } };

test.use({ signedIn: false });

test.beforeAll(async () => {
  await hanse('project', 'create', project);
  for (const user of [owner, viewer, guest]) {
    await hanse('user', 'create', user);
    keys.set(user, (await hanse('key', 'create', '--user', user)).trim());
  }
  await hanse('member', 'add', '--project', project, '--user', owner, '--role', 'user');
  await hanse('member', 'add', '--project', project, '--user', viewer, '--role', 'viewer');
});

test.afterAll(async () => {
  await hanse('project', 'delete', project, '--yes');
  for (const user of keys.keys()) await hanse('user', 'delete', user, '--yes');
});

/** Creates a sleeping tenant cluster, which costs no process, and returns a function that reads it. */
async function createTenant(api: Api, name: string, spec: object) {
  const metadata = { name, annotations: { 'sleepmode.loft.sh/force': 'true' } };
  await api('POST', TENANTS, { metadata, spec: { owner: { user: owner }, simulatedNodes: 0, ...spec } });
  const read = () => api('GET', `${TENANTS}/${name}?extended=true`);
  await expect.poll(async () => (await read()).spec.clusterRef?.cluster).toBeTruthy();
  return read;
}

async function openAs(context: BrowserContext, page: Page, user: string, path: string) {
  await page.goto('about:blank');
  await signIn(context, { accessKey: keys.get(user)! });
  await page.goto(`/ui/tenants/${project}/${path}`);
}

const button = (page: Page, name: string) => page.getByRole('button', { name, exact: true });
const select = (page: Page, name: string) => page.getByRole('combobox', { name, exact: true });
const status = (page: Page, state: string) => page.locator('header').getByText(state, { exact: true });

async function choose(page: Page, name: string, option: string | RegExp) {
  await select(page, name).click();
  await page.getByRole('option', { name: option }).click();
}

async function save(page: Page, label = 'Save') {
  await button(page, label).click();
  await expect(page.getByText('You have unsaved changes.')).toBeHidden();
}

const showView = (page: Page, view: string) => page.getByLabel('View as').getByText(view, { exact: true }).click();

test('the overview shows only the HTTP links of the annotation', async ({ context, page, api }) => {
  await createTenant(api, 'linked', { template: {} });
  const annotations = { 'loft.sh/custom-links': 'Shop=https://shop.example.com/a\nScript=javascript:alert(1)' };
  await api('PATCH', `${TENANTS}/linked`, { metadata: { annotations } });
  await openAs(context, page, owner, 'linked');
  const link = page.getByRole('link', { name: 'Shop (shop.example.com)' });
  await expect(link).toHaveAttribute('href', 'https://shop.example.com/a');
  await expect(page.getByRole('link', { name: /^Script/ })).toHaveCount(0);
});

test('a form shows server errors at their field, and keeps an edit that conflicts', async ({ context, page, api }) => {
  const read = await createTenant(api, 'edited', { description: 'first', template: {} });
  await openAs(context, page, owner, 'edited/configuration');
  const description = page.getByLabel('Description');
  const nodes = page.getByLabel('Simulated nodes');
  await description.fill('mine');
  await nodes.fill('many');
  await button(page, 'Save').click();
  await expect(nodes).toHaveAttribute('aria-invalid', 'true');
  await expect(nodes).toHaveAccessibleDescription(/^Must be a whole number/);

  await nodes.fill('2');
  await api('PATCH', `${TENANTS}/edited`, { spec: { description: 'theirs', displayName: 'Also theirs' } });
  await button(page, 'Save').click();
  await expect(page.getByRole('alert').filter({ hasText: 'Someone else changed spec.description' })).toBeVisible();
  await expect(description).toHaveValue('mine');
  expect((await read()).spec.description).toBe('theirs');
  await showView(page, 'Changes');
  await expect(page.getByRole('textbox', { name: 'Changes' })).toContainText(/description: theirs.*description: mine/);
  await save(page, 'Overwrite with mine');
  expect(await read()).toMatchObject({
    spec: { description: 'mine', displayName: 'Also theirs', simulatedNodes: 2 },
  });

  await showView(page, 'YAML');
  const { apiVersion, kind, metadata, spec } = await read();
  const manifest = {
    apiVersion,
    kind,
    metadata: { name: 'edited', namespace: metadata.namespace, annotations: metadata.annotations },
  };
  const type = (changes: object) =>
    page
      .getByRole('textbox', { name: 'YAML', exact: true })
      .fill(JSON.stringify({ ...manifest, spec: { ...spec, ...changes } }));
  await type({ colour: 'red' });
  await button(page, 'Save').click();
  await expect(page.getByText('spec.colour: Unknown field', { exact: true })).toBeVisible();
  await type({ description: 'from YAML' });
  await expect(description).toHaveValue('from YAML');
  await save(page);
  expect((await read()).spec.description).toBe('from YAML');

  await page.getByRole('link', { name: 'Sleep', exact: true }).click();
  await choose(page, 'Sleep after inactivity', '30 minutes');
  await select(page, 'Sleep schedule').fill('15 20 * * 1-5');
  await expect(page.getByRole('group', { name: 'CLI equivalent' })).toHaveText(
    `hanse auto-sleep edited --project ${project} --after 30m --schedule '15 20 * * 1-5'`,
  );
  await save(page);
  expect((await read()).status.sleepModeConfig.spec).toMatchObject({
    sleepAfter: 1800,
    sleepSchedule: '15 20 * * 1-5',
  });
});

test('an upgrade shows what will change, and then changes that', async ({ context, page, api }) => {
  const read = await createTenant(api, 'old', TEMPLATE);
  await openAs(context, page, owner, 'old');
  await page.getByRole('link', { name: 'Review upgrade' }).click();
  await button(page, 'Preview 1.1.0').click();
  await choose(page, 'Kubernetes version', /^1\.33\./);
  await expect(page.getByText(/^Kubernetes 1\.33\./)).toBeVisible();
  await page.getByRole('combobox', { name: /security/i }).click();
  await page.getByRole('option', { name: 'restricted' }).click();
  const change = 'podSecurityStandard: "restricted"';
  await expect(page.getByRole('textbox', { name: 'Preview of vcluster.yaml' })).toContainText(change);
  await save(page, 'Upgrade');
  await expect(status(page, 'Outdated')).toBeHidden();
  const { spec: requested, status: result } = await read();
  expect(requested.kubernetesVersion).toMatch(/^1\.33\./);
  expect(result.appliedTemplate.version).toBe('1.1.0');
  expect(result.virtualCluster.helmRelease.values).toContain(change);
});

test('the preview warns of the Kubernetes upgrade in a new template version', async ({ context, page, api }) => {
  const versions = Object.entries({ '1.0.0': '1.33', '1.1.0': '1.34' }).map(([version, kubernetes]) => ({
    version,
    template: { helmRelease: { values: `controlPlane: {distro: {k8s: {version: "${kubernetes}"}}}` } },
  }));
  await api('POST', `${LOFT}/virtualclustertemplates`, { metadata: { name: project }, spec: { versions } });
  await createTenant(api, 'pinned', { templateRef: { name: project, version: '1.0.0' } });
  await hanse('wake', 'pinned', '--project', project);
  await openAs(context, page, owner, 'pinned/upgrade');
  await button(page, 'Preview 1.1.0').click();
  await expect(page.getByText(/^Kubernetes 1\.33\.\d+ → 1\.34\./)).toBeVisible();
  await expect(page.getByText('A finished upgrade cannot be undone.')).toBeVisible();
  await api('DELETE', `${LOFT}/virtualclustertemplates/${project}`);
});

test('a tenant cluster shows the maintenance window of its project', async ({ context, page, api }) => {
  const setWindow = (maintenanceWindow: object | null) =>
    api('PATCH', `${LOFT}/projects/${project}`, { spec: { maintenanceWindow } });
  await createTenant(api, 'patched', { template: {} });
  await openAs(context, page, owner, 'patched/upgrade');
  const card = page.getByRole('region', { name: 'Maintenance window' });
  await expect(card).toContainText(`Neither it nor project ${project} has a window`);

  await setWindow({ schedule: '0 2 * * SUN', duration: '4h', timeZone: 'Europe/Berlin' });
  await page.reload();
  await expect(card).toContainText('for 4h from "0 2 * * SUN" in Europe/Berlin');
  await setWindow(null);
});

test('a viewer sees why actions are disabled', async ({ context, page, api }) => {
  // The role viewer does not include other members' tenant clusters.
  await createTenant(api, 'seen', { ...TEMPLATE, access: [{ verbs: ['get'], users: [viewer] }] });
  await openAs(context, page, viewer, 'seen');
  await expect(status(page, 'Sleeping')).toBeVisible();
  await button(page, 'Wake up').hover();
  await expect(page.getByRole('tooltip', { name: /^You may not patch virtualclusterinstances/ })).toBeVisible();
  await expect(button(page, 'Wake up')).toBeDisabled();
  await button(page, 'More actions').click();
  await page.getByRole('menuitem', { name: 'Delete' }).hover();
  await expect(page.getByRole('tooltip', { name: /^You may not delete virtualclusterinstances/ })).toBeVisible();
  await expect(page.getByRole('menuitem', { name: 'Delete' })).toBeDisabled();
});

test('an owner offers a tenant cluster, and the recipient takes it', async ({ context, page, api }) => {
  const read = await createTenant(api, 'offered', { template: {} });
  for (const [user, field] of [
    [owner, 'Hand over to'],
    [viewer, 'Owner'],
  ] as const) {
    await openAs(context, page, user, 'offered/sharing');
    await choose(page, field, `User ${viewer}`);
    await save(page);
  }
  expect((await read()).spec.owner).toEqual({ user: viewer });
});

test('a guest wakes and uses a shared tenant cluster, and its owner sleeps and deletes it', async ({
  context,
  page,
  api,
  request,
}) => {
  const read = await createTenant(api, 'used', { template: {} });
  await hanse('member', 'add', '--project', project, '--user', guest, '--role', 'viewer');
  await openAs(context, page, owner, 'used/sharing');
  await select(page, 'Share with').fill(guest);
  await page.getByRole('option', { name: `User ${guest}` }).click();
  await choose(page, `Role of ${guest}`, 'edit');
  await save(page);
  expect((await read()).spec.extraAccessRules).toEqual([{ users: [guest], clusterRole: 'edit' }]);
  // Only a global administrator's share applies to a non-member.
  await api('POST', `${TENANTS}/used/takeovergrants`, { spec: { grantor: owner } });
  await hanse('member', 'remove', '--project', project, '--user', guest);

  // The guest may not change the tenant cluster, so the button wakes it with a request.
  await openAs(context, page, guest, 'used');
  await button(page, 'Wake up').click();
  await expect.poll(async () => (await read()).status.phase, { timeout: 120_000 }).toBe('Ready');
  await button(page, 'Refresh').click();
  await expect(status(page, 'Ready')).toBeVisible();
  await button(page, 'Connect').click();
  const dialog = page.getByRole('dialog');
  await expect(dialog.getByRole('group', { name: 'connect command' })).toHaveText(
    `hanse connect used --project ${project}`,
  );
  const [download] = await Promise.all([page.waitForEvent('download'), button(page, 'Download kubeconfig').click()]);
  const { clusters, users } = parse(readFileSync(await download.path(), 'utf8'));
  const headers = { Authorization: `Bearer ${users[0].user.token}` };
  const get = async (path: string) => (await request.get(clusters[0].cluster.server + path, { headers })).status();
  await expect.poll(() => get('/api/v1/namespaces/default/secrets')).toBe(200);
  await page.goto('about:blank');
  await context.request.delete('/auth/session', { headers: { 'X-Hanse-UI': '1' } });
  await expect.poll(() => get('/api')).toBe(401);

  await openAs(context, page, owner, 'used');
  await button(page, 'Sleep').click();
  await dialog.getByLabel('Until someone wakes it').check();
  await dialog.getByRole('button', { name: 'Sleep' }).click();
  await expect(page.getByText('Requests are rejected until it is woken.')).toBeVisible();
  await expect(
    page.getByRole('region', { name: 'Events' }).getByText('Sleeping', { exact: true }).first(),
  ).toBeVisible();
  expect((await read()).status.sleep.sleepType).toBe('forcedDurationSleep');
  await button(page, 'Wake up').click();
  await expect(button(page, 'Sleep')).toBeVisible();
  expect((await read()).status.sleep.lastWake).toMatchObject({ cause: 'Manual' });

  await button(page, 'More actions').click();
  await page.getByRole('menuitem', { name: 'Delete' }).click();
  await expect(dialog).toContainText('It can be restored');
  await expect(button(page, 'Delete')).toBeDisabled();
  await dialog.getByLabel('Type used to confirm').fill('used');
  await button(page, 'Delete').click();
  await expect(page).toHaveURL('/ui/tenants');
  await expect(async () => expect(read()).rejects.toThrow(': 404 ')).toPass({ timeout: 90_000 });
});

test('the owner revokes the tokens and certificates of a tenant cluster', async ({ api, context, page }) => {
  const read = await createTenant(api, 'tokens', { template: {} });
  await openAs(context, page, owner, 'tokens');
  await page.getByRole('button', { name: 'Revoke all' }).click();
  await page.getByRole('dialog').getByRole('button', { name: 'Revoke', exact: true }).click();
  const card = page.getByRole('region', { name: 'Tokens and certificates' });
  // The time ends with its zone, such as UTC, EST or GMT+1.
  await expect(card.getByText('All from before')).toHaveText(/ (UTC|[A-Z]+T)([+-][\d:]+)?$/);
  await expect(card.getByText(`${owner} revoked them`, { exact: true })).toBeVisible();
  expect((await read()).status.issuedCredentials.reason).toBe(`${owner} revoked them`);
});

test('the owner replaces the credentials of a sleeping tenant cluster', async ({ api, context, page }) => {
  const read = await createTenant(api, 'credentials', {});
  await openAs(context, page, owner, 'credentials');
  await button(page, 'Replace credentials').click();
  await expect(page.getByRole('dialog')).toContainText('hanse tenant rotate-credentials credentials');
  await button(page, 'Replace').click();
  await expect.poll(async () => (await read()).status.credentials.request).toBe(1);
  // A planned rotation waits some minutes for those who verify its tokens. A compromise does not.
  await expect(page.getByText(/^Distributing: waiting until/).last()).toBeVisible();

  await button(page, 'Report a compromise').click();
  await expect(button(page, 'Replace')).toBeDisabled();
  await page.getByRole('dialog').getByLabel('Type credentials to confirm').fill('credentials');
  await button(page, 'Replace').click();
  await expect.poll(async () => (await read()).status.credentials.request).toBe(2);
  expect((await read()).status.requestedCredentials.compromised).toBe(2);
  await expect(page.getByText('None in progress')).toBeVisible();
});

test('the owner rotates the encryption key of a sleeping tenant cluster', async ({ api, context, page }) => {
  const read = await createTenant(api, 'keys', {});
  await openAs(context, page, owner, 'keys');
  await expect(page.getByText('Encrypted at rest')).toBeVisible();
  const { key } = (await read()).status.encryption;
  await expect(page.getByText(key)).toBeVisible();
  await button(page, 'Rotate key').click();
  await expect(page.getByRole('dialog')).toContainText('hanse encryption rotate keys');
  await button(page, 'Rotate').click();
  await expect(page.getByText(key)).toBeHidden();
  await expect(page.getByText('Encrypted at rest')).toBeVisible();
  await expect(status(page, 'Sleeping')).toBeVisible();
});
