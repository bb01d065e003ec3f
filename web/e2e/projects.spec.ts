import type { Page } from '@playwright/test';
import { expect, hanse, LOFT, signIn, test, uniqueName, type Api } from './fixtures';

let name: string;
let path: string;

test.beforeEach(() => {
  name = uniqueName('projects');
  path = `${LOFT}/projects/${name}`;
});

test.afterEach(async ({ api }) => {
  // Not every test leaves both behind.
  await Promise.allSettled([api('DELETE', path), api('DELETE', `${LOFT}/users/${name}`)]);
});

function createProject(api: Api, spec: object = {}) {
  const defaults = { allowedClusters: [{ name: '*' }], allowedTemplates: [{ name: 'small' }] };
  return api('POST', `${LOFT}/projects`, { metadata: { name }, spec: { ...defaults, ...spec } });
}

async function chooseAction(page: Page, row: string, action: string) {
  await page.getByRole('button', { name: `Actions for ${row}` }).click();
  await page.getByRole('menuitem', { name: action }).click();
}

test('an administrator creates a project, manages its members and deletes it @main', async ({ page, api }) => {
  await api('POST', `${LOFT}/users`, { metadata: { name }, spec: {} });
  const dialog = page.getByRole('dialog');
  await page.goto('/ui/projects?create=true');
  const nameField = dialog.getByRole('textbox', { name: /^Name/ });
  await nameField.fill('Not Valid');
  await dialog.getByRole('switch', { name: 'Allow all templates' }).uncheck();
  await dialog.getByRole('combobox', { name: 'Allowed templates' }).fill('small');
  await page.keyboard.press('Enter');
  await dialog.getByRole('button', { name: 'Create', exact: true }).click();
  await expect(nameField).toHaveAttribute('aria-invalid', 'true');
  await nameField.fill(name);
  await dialog.getByRole('button', { name: 'Create', exact: true }).click();
  await expect(page.getByRole('heading', { name, level: 1 })).toBeVisible();
  expect((await api('GET', path)).spec.allowedTemplates).toMatchObject([{ name: 'small' }]);

  await page.getByRole('button', { name: 'Add member' }).click();
  await dialog.getByRole('combobox', { name: 'User or team' }).fill(name);
  await page.getByRole('option', { name }).click();
  await dialog.getByRole('button', { name: 'Add', exact: true }).click();
  await chooseAction(page, name, 'Change role');
  await dialog.getByRole('radio', { name: 'Viewer' }).check();
  await dialog.getByRole('button', { name: 'Change role' }).click();
  await expect(page.getByRole('row', { name })).toContainText('Viewer');
  expect((await api('GET', path)).spec.members).toMatchObject([
    { name, clusterRole: 'loft-management-project-viewer' },
  ]);
  await chooseAction(page, name, 'Remove');
  await dialog.getByRole('button', { name: 'Remove' }).click();
  await expect.poll(async () => (await api('GET', path)).spec.members ?? []).toEqual([]);

  await page.getByRole('link', { name: 'Settings' }).click();
  await page.getByRole('button', { name: 'Delete project' }).click();
  await dialog.getByLabel(`Type ${name} to confirm`).fill(name);
  await dialog.getByRole('button', { name: 'Delete project' }).click();
  await expect(page).toHaveURL(/\/ui\/projects$/);
  await expect.poll(() => api('GET', path).catch(String)).toContain('404');
});

test('a deleted project is restored with its secrets, and then purged', async ({ page, api }) => {
  const secrets = `${LOFT}/namespaces/p-${name}/projectsecrets`;
  await createProject(api);
  await api('POST', secrets, { metadata: { name: 'kept' }, spec: {} });
  await api('DELETE', path);
  await page.goto('/ui/projects');
  await page.getByRole('button', { name: 'Recently deleted' }).click();
  const row = page.getByRole('dialog').getByRole('row', { name });
  await row.getByRole('button', { name: 'Restore' }).click();
  await page.getByRole('button', { name: 'Restore project' }).click();
  await expect(page.getByText(`Restored project ${name}.`)).toBeVisible();
  await expect(row).toBeHidden();
  await api('GET', `${secrets}/kept`);

  await api('DELETE', path);
  await row.getByRole('button', { name: 'Purge' }).click();
  await page.getByLabel(`Type ${name} to confirm`).fill(name);
  await page.getByRole('button', { name: 'Purge project' }).click();
  await expect.poll(() => api('GET', `${secrets}/kept`).catch(String)).toContain('404');
});

test('a quota is validated, and its usage follows the tenant clusters', async ({ page, api }) => {
  await createProject(api);
  await page.goto(`/ui/projects/${name}/quotas`);
  await page.getByRole('button', { name: 'Set quotas' }).click();
  const limits = page.getByRole('group', { name: 'Whole project' });
  await limits.getByRole('combobox', { name: 'Resource to limit' }).click();
  await page.getByRole('option', { name: 'virtualclusterinstances', exact: true }).click();
  const limit = limits.getByRole('textbox', { name: 'Tenant clusters' });
  await limit.fill('many');
  await page.getByRole('button', { name: 'Save' }).click();
  await expect(limit).toHaveAccessibleDescription(/Must be a quantity/);
  await limit.fill('4');
  await page.getByRole('button', { name: 'Save' }).click();
  const meter = page.getByRole('meter', { name: 'Tenant clusters' });
  await expect(meter).toHaveAttribute('aria-valuenow', '0');

  await api('POST', `${LOFT}/namespaces/p-${name}/virtualclusterinstances`, {
    metadata: { name: 'asleep', annotations: { 'sleepmode.loft.sh/force': 'true' } },
    spec: { templateRef: { name: 'small' } },
  });
  await expect(meter).toHaveAttribute('aria-valuenow', '25');
});

test('the value of a secret is hidden until the user asks for it', async ({ page, api }) => {
  await createProject(api);
  const dialog = page.getByRole('dialog');
  const value = dialog.getByRole('textbox', { name: 'password' });
  const text = 'first line\nzweite Zeile ü';
  const base64 = btoa('replaced');
  const stored = async () => (await api('GET', `${LOFT}/namespaces/p-${name}/projectsecrets/mail`)).spec.data;
  await page.goto(`/ui/projects/${name}/secrets?create=true`);
  await dialog.getByRole('textbox', { name: /^Name/ }).fill('mail');
  await dialog.getByRole('combobox', { name: 'New key' }).fill('password');
  await page.keyboard.press('Enter');
  await value.fill(text);
  await dialog.getByRole('button', { name: 'Create', exact: true }).click();
  await page.getByRole('button', { name: 'mail', exact: true }).click();
  expect(await stored()).toEqual({ password: Buffer.from(text).toString('base64') });
  await expect(value).toHaveValue(/^•+$/);
  await dialog.getByRole('button', { name: 'Show password' }).click();
  await expect(value).toHaveValue(text);

  await dialog.getByRole('button', { name: 'Edit' }).click();
  await expect(value).toHaveValue('');
  await value.fill('replaced');
  await expect(dialog.getByRole('textbox', { name: 'YAML' })).toContainText('password: <new value in base64>');
  await dialog.getByRole('button', { name: 'Save' }).click();
  await expect.poll(stored).toEqual({ password: base64 });
});

test("a project's admin invites a user, who accepts", async ({ page, context, api }) => {
  const guest = `${name}-guest`;
  const open = async (user: string, url: string) => {
    await api('POST', `${LOFT}/users`, { metadata: { name: user }, spec: {} });
    await page.goto('about:blank');
    await signIn(context, { accessKey: (await hanse('key', 'create', '--user', user)).trim() });
    await page.goto(url);
  };
  await createProject(api, { members: [{ kind: 'User', name, clusterRole: 'loft-management-project-admin' }] });
  await open(name, `/ui/projects/${name}/members?create=true`);
  await page.getByRole('combobox', { name: 'User or team' }).fill(guest);
  await page.getByRole('option', { name: `User ${guest}` }).click();
  await page.getByRole('button', { name: 'Invite', exact: true }).click();
  await expect(page.getByRole('row', { name: guest })).toContainText('Invited');
  await open(guest, '/ui/projects');
  await page.getByRole('button', { name: 'Accept' }).click();
  await expect(page.getByRole('row', { name })).toBeVisible();
  await api('DELETE', `${LOFT}/users/${guest}`);
});

test("a project's admin manages members, but not quotas, and can read its templates", async ({
  page,
  context,
  api,
}) => {
  await api('POST', `${LOFT}/users`, { metadata: { name }, spec: {} });
  await createProject(api, { members: [{ kind: 'User', name, clusterRole: 'loft-management-project-admin' }] });
  await signIn(context, { accessKey: (await hanse('key', 'create', name, '--user', name)).trim() });
  await page.goto(`/ui/projects/${name}/members`);
  await expect(page.getByRole('button', { name: 'Add member' })).toBeEnabled();
  await page.getByRole('link', { name: 'Quotas' }).click();
  // The tooltip exists only once the server has given the reason.
  await expect(async () => {
    await page.mouse.move(0, 0);
    await page.getByRole('button', { name: 'Set quotas' }).hover();
    await expect(page.getByRole('tooltip')).toContainText('You may not update projects/quotas', { timeout: 5000 });
  }).toPass();
  await page.getByRole('link', { name: 'Policy' }).click();
  await page.getByRole('link', { name: 'small' }).click();
  await expect(page.getByText('You can read this template, but not change it.')).toBeVisible();
  await expect(page.getByRole('textbox', { name: 'Rendered objects' })).toContainText('unassigned');
});
