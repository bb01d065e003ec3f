import type { Page } from '@playwright/test';
import { expect, hanse, LOFT, test, uniqueName, type Api } from './fixtures';

/** The projects that the current test has created. */
const created: string[] = [];
let project: string;
let tenants: string;

const tenantsOf = (name: string) => `${LOFT}/namespaces/p-${name}/virtualclusterinstances`;

/** Creates a project and returns its name. It allows no cluster that exists, so its tenant clusters never start. */
async function createProject(api: Api): Promise<string> {
  const name = uniqueName('tenants');
  const spec = { allowedClusters: [{ name: 'nowhere' }], allowedTemplates: [{ name: 'standard' }] };
  await api('POST', `${LOFT}/projects`, { metadata: { name }, spec });
  created.push(name);
  return name;
}

test.beforeEach(async ({ api }) => {
  project = await createProject(api);
  tenants = tenantsOf(project);
});

test.afterEach(async ({ api }) => {
  for (const name of created.splice(0)) await api('DELETE', `${LOFT}/projects/${name}`);
});

const button = (page: Page, name: string) => page.getByRole('button', { name, exact: true });
const textbox = (page: Page, name: string) => page.getByRole('textbox', { name, exact: true });

test('the table follows changes, and a bulk action applies to the selected rows only @main', async ({ page, api }) => {
  // The filter must hide this tenant cluster of another project.
  const hidden = { metadata: { name: 'hidden' }, spec: { templateRef: { name: 'standard' } } };
  await api('POST', tenantsOf(await createProject(api)), hidden);

  const rows = page.getByRole('table', { name: 'Tenant clusters' }).getByRole('link');
  const dialog = page.getByRole('dialog');
  await page.goto(`/ui/tenants?project=${project}`);
  await expect(page.getByText('Nothing matches')).toBeVisible();
  for (const name of ['a', 'b', 'c']) {
    const spec = { description: `<b>${name}</b>`, templateRef: { name: 'standard' } };
    await api('POST', tenants, { metadata: { name }, spec });
  }
  await expect(rows).toHaveText(['a', 'b', 'c']);
  await button(page, 'Name').click();
  await expect(rows).toHaveText(['c', 'b', 'a']);

  await page.getByRole('checkbox', { name: 'Select all' }).check();
  await page.getByRole('checkbox', { name: 'Select b' }).uncheck();
  await expect(button(page, 'Wake up')).toBeDisabled();
  await button(page, 'Sleep').click();
  await dialog.getByRole('button', { name: 'Sleep' }).click();
  await page.getByRole('group', { name: 'Tenant clusters by state' }).getByText('Sleeping').click();
  await expect(rows).toHaveText(['c', 'a']);
  await page.reload();
  await expect(rows).toHaveText(['c', 'a']);
  await expect(page.getByText('<b>c</b>')).toBeVisible();

  await page.getByRole('checkbox', { name: 'Select all' }).check();
  await button(page, 'Delete').click();
  await dialog.getByLabel('Type delete 2 to confirm').fill('delete 2');
  await page.keyboard.press('Enter');
  await expect(page.getByText('Nothing matches')).toBeVisible();
  await expect.poll(async () => (await api('GET', tenants)).items).toMatchObject([{ metadata: { name: 'b' } }]);
});

test('the form and its command create the same tenant cluster @main', async ({ page, api }) => {
  await page.goto(`/ui/tenants/new?project=${project}`);
  await page.getByRole('combobox', { name: 'Version of Standard' }).click();
  await page.getByRole('option', { name: 'Follow 1.x.x' }).click();
  await button(page, 'Continue').click();
  await textbox(page, 'Pods').fill('999999');
  await expect(textbox(page, 'Pods')).toHaveAccessibleDescription(/Must be at most/);
  await textbox(page, 'Pods').fill('42');
  await button(page, 'Continue').click();
  await textbox(page, 'Name').fill('twin');
  await page.goBack();
  await expect(textbox(page, 'Pods')).toHaveValue('42');
  await page.goForward();
  await expect(textbox(page, 'Name')).toHaveValue('twin');
  await page.getByText('CLI', { exact: true }).click();
  const command = await page.getByRole('group', { name: 'CLI equivalent' }).innerText();
  await hanse(...command.split(/[\s\\]+/).slice(1), '--no-wait');

  await button(page, 'Create tenant cluster').click();
  await expect(textbox(page, 'Name')).toHaveAccessibleDescription(/This name is taken/);
  await textbox(page, 'Name').fill('original');
  await page.keyboard.press('Enter');
  await expect(page.getByRole('list', { name: 'Progress' })).toContainText('Blocked: Choose a connected cluster');
  const [original, twin] = (await api('GET', tenants)).items;
  expect([original.spec.templateRef, twin.spec.templateRef]).toEqual(
    Array(2).fill({ name: 'standard', version: '1.x.x' }),
  );
  expect(original.status.virtualCluster.helmRelease.values).toContain('count/pods: "42"');
  expect(original.status.virtualCluster).toEqual(twin.status.virtualCluster);
});

test('a tenant cluster without a template is created from its own vcluster.yaml', async ({ page, api }) => {
  const values = 'sleep:\n  auto:\n    afterInactivity: 3h\nunknown: 1\n';
  await page.goto(`/ui/tenants/new?project=${project}`);
  await page.getByRole('radio', { name: 'No template' }).click();
  await button(page, 'Continue').click();
  await textbox(page, 'Simulated nodes').fill('2');
  await textbox(page, 'vcluster.yaml').fill(values);
  await expect(page.getByText(/\[unknown\] is unknown/)).toBeVisible();
  await button(page, 'Continue').click();
  await textbox(page, 'Name').fill('own');
  await button(page, 'Create tenant cluster').click();
  await expect(page.getByRole('heading', { name: /^own (is starting|cannot be placed)$/ })).toBeVisible();
  const created = await api('GET', `${tenants}/own`);
  expect(created.spec.template.helmRelease.values).toBe(values);
  expect(created.spec.simulatedNodes).toBe(2);
});
