import type { APIRequestContext, Page } from '@playwright/test';
import { expect, LOFT, signIn, test, uniqueName, type Api } from './fixtures';

const PASSWORD = 'a long enough password';
const PROVIDERS = '/apis/hanse.dev/v1/identityproviders';

/** API paths of the objects that the current test creates. */
const created: string[] = [];

test.afterEach(async ({ api }) => {
  for (const path of created.splice(0)) {
    await api('DELETE', path).catch((error) => expect(String(error)).toContain(': 404 '));
  }
});

function reserve(collection: string): string {
  const name = uniqueName('access');
  created.push(`${collection}/${name}`);
  return name;
}

async function createUser(api: Api): Promise<string> {
  const name = reserve(`${LOFT}/users`);
  await api('POST', `${LOFT}/users`, { metadata: { name }, spec: { username: name } });
  return name;
}

async function choose(page: Page, label: string, option: string | RegExp) {
  await page.getByRole('combobox', { name: label, exact: true }).click();
  await page.getByRole('option', { name: option, exact: true }).click();
}

async function menu(page: Page, row: string, item: string) {
  await page
    .getByRole('row', { name: row })
    .getByRole('button', { name: /actions/i })
    .click();
  await page.getByRole('menuitem', { name: item }).click();
}

function press(page: Page, button: string) {
  return page.getByRole('dialog').getByRole('button', { name: button, exact: true }).click();
}

/** Reads the secret that a dialog shows once, and closes the dialog. */
async function takeSecret(page: Page, label: string): Promise<string> {
  const secret = await page.getByRole('group', { name: label, exact: true }).innerText();
  await press(page, 'Done');
  return secret;
}

async function statusWithKey(request: APIRequestContext, key: string): Promise<number> {
  return (await request.get('/kubernetes/management/apis', { headers: { Authorization: `Bearer ${key}` } })).status();
}

async function signInStatus(request: APIRequestContext, username: string, password: string): Promise<number> {
  return (
    await request.post('/auth/session', { data: { username, password }, headers: { 'X-Hanse-UI': '1' } })
  ).status();
}

test('an administrator invites a user to a team, then disables and deletes the user', async ({
  page,
  api,
  request,
}) => {
  const team = reserve(`${LOFT}/teams`);
  const user = reserve(`${LOFT}/users`);
  await page.goto('/ui/access/teams?create=true');
  await page.getByRole('textbox', { name: 'Name', exact: true }).fill(team);
  await press(page, 'Create');
  await expect(page.getByRole('heading', { name: team })).toBeVisible();

  await page.getByRole('link', { name: 'Users', exact: true }).click();
  await page.getByRole('button', { name: 'Create user' }).click();
  const name = page.getByRole('textbox', { name: 'Name', exact: true });
  await name.fill('admin');
  await press(page, 'Create');
  await expect(name).toHaveAccessibleDescription(/This name is taken/);
  await name.fill(user);
  await choose(page, 'Teams', team);
  await name.press('Enter');
  const link = await takeSecret(page, 'link');
  expect((await api('GET', `${LOFT}/teams/${team}`)).spec.users).toEqual([user]);

  await page.goto(link);
  await page.getByLabel('New password', { exact: true }).fill(PASSWORD);
  await page.getByLabel(/^(Repeat|Confirm)/).fill(PASSWORD);
  await Promise.all([
    page.waitForResponse((response) => response.request().method() === 'POST'),
    page.keyboard.press('Enter'),
  ]);
  expect(await signInStatus(request, user, PASSWORD)).toBe(200);

  await page.goto(`/ui/access/users?q=${user}`);
  await menu(page, user, 'Disable');
  await press(page, 'Disable');
  await expect(page.getByRole('row', { name: user })).toContainText('Disabled');
  expect((await api('GET', `${LOFT}/users/${user}`)).spec.disabled).toBe(true);
  await menu(page, user, 'Delete');
  await page.getByLabel(`Type ${user} to confirm`).fill(user);
  await press(page, 'Delete user');
  await expect(page.getByRole('row', { name: user })).toBeHidden();
  await expect(api('GET', `${LOFT}/users/${user}`)).rejects.toThrow('404');
});

test('a role that a team has shows in the permission checks of its member', async ({ page, api }) => {
  const user = await createUser(api);
  const team = reserve(`${LOFT}/teams`);
  const role = reserve(`${LOFT}/clusterroletemplates`);
  await api('POST', `${LOFT}/teams`, { metadata: { name: team }, spec: { clusterRoles: [{ name: role }] } });
  await page.goto('/ui/access/roles?create=true');
  await page.getByRole('textbox', { name: 'Name', exact: true }).fill(role);
  await choose(page, 'Resources', 'clusters');
  await page.getByRole('textbox', { name: 'Name', exact: true }).press('Enter');
  await page.getByRole('link', { name: 'Assigned to' }).click();
  await page.getByRole('link', { name: team }).click();
  await page.getByRole('button', { name: 'Add member' }).click();
  await choose(page, 'User', new RegExp(user));
  await press(page, 'Add');
  await expect(page.getByRole('row', { name: user })).toBeVisible();

  await page.goto(`/ui/access/review?kind=cluster&verb=delete&user=${user}`);
  const result = page.getByRole('status', { name: 'Result' });
  await expect(result).toContainText(`${user} may not delete connected clusters`);
  await choose(page, 'Verb', 'watch');
  await expect(result).toContainText(`${user} may watch connected clusters`);
  await expect(result).toContainText(role);
  await expect(page.getByRole('row', { name: user })).toContainText(role);
});

test('a user creates, rotates and revokes a key, and changes their password', async ({
  page,
  context,
  api,
  request,
}) => {
  const user = await createUser(api);
  const key = uniqueName('access');
  await api('POST', `${LOFT}/users/${user}/profile`, { password: PASSWORD });
  await signIn(context, { username: user, password: PASSWORD });
  await page.goto('/ui/profile/keys?create=true');
  await page.getByRole('textbox', { name: 'Name', exact: true }).fill(key);
  await choose(page, 'Expires after', '7 days');
  await press(page, 'Create');
  const first = await takeSecret(page, 'access key');
  expect(await statusWithKey(request, first)).toBe(200);
  const { spec } = await api('GET', `/apis/storage.loft.sh/v1/accesskeys/${key}`);
  expect((Date.parse(spec.expires) - Date.now()) / 86_400_000).toBeCloseTo(7, 1);
  await expect(page.locator('body')).not.toContainText(first);

  await menu(page, key, 'Rotate');
  await choose(page, 'The old secret stops working', 'Immediately');
  await press(page, 'Rotate');
  const second = await takeSecret(page, 'access key');
  await expect.poll(() => statusWithKey(request, first)).toBe(401);
  expect(await statusWithKey(request, second)).toBe(200);
  await menu(page, key, 'Revoke');
  await press(page, 'Revoke');
  await expect(page.getByText('No access keys')).toBeVisible();
  await expect.poll(() => statusWithKey(request, second)).toBe(401);

  await page.getByRole('link', { name: 'Account' }).click();
  await page.getByRole('button', { name: 'Change password' }).click();
  await page.getByLabel('Current password').fill('not the password');
  await page.getByLabel('New password', { exact: true }).fill(`${PASSWORD} 2`);
  await page.getByLabel('Repeat the new password').fill(`${PASSWORD} 2`);
  await press(page, 'Change password');
  await expect(page.getByText('Does not match the current password')).toBeVisible();
  await page.getByLabel('Current password').fill(PASSWORD);
  await press(page, 'Change password');
  await expect(page.getByRole('dialog')).toBeHidden();
  expect(await signInStatus(request, user, `${PASSWORD} 2`)).toBe(200);

  await page.getByRole('link', { name: 'Sessions' }).click();
  await menu(page, 'This browser', 'Revoke');
  await expect(page.getByRole('dialog')).toContainText('You will be signed out');
  await press(page, 'Revoke');
  await expect(page).toHaveURL(/\/ui\/sign-in/);
});

test('an administrator creates a key with a scope for another user', async ({ page, api }) => {
  const user = await createUser(api);
  const key = uniqueName('access');
  await page.goto('/ui/access/keys?create=true');
  const name = page.getByRole('textbox', { name: 'Name', exact: true });
  await name.fill(key);
  await choose(page, 'Owner', new RegExp(user));
  await choose(page, 'Restrict to projects', 'default');
  await name.press('Enter');
  await takeSecret(page, 'access key');
  const { spec } = await api('GET', `/apis/storage.loft.sh/v1/accesskeys/${key}`);
  expect(spec).toMatchObject({ user, scope: { projects: [{ project: 'default' }] } });
});

test('a new identity provider starts disabled, hides its secret and is tested', async ({ page, api }) => {
  const name = reserve(PROVIDERS);
  await page.goto('/ui/access/providers?create=true');
  await page.getByRole('textbox', { name: 'Name', exact: true }).fill(name);
  await page.getByLabel('Issuer URL').fill(`https://127.0.0.1:1/${name}`);
  await page.getByLabel('Client ID').fill('hanse');
  await page.getByLabel('Client secret').fill('hidden-value');
  await expect(page.getByRole('textbox', { name: 'YAML' })).toContainText('clientSecret: SECRET');
  await press(page, 'Create and test');
  await expect(page.getByRole('dialog', { name: `Test of ${name}` })).toContainText('Signing in does not work');
  expect((await api('GET', `${PROVIDERS}/${name}`)).spec).toMatchObject({ clientId: 'hanse', disabled: true });
});
