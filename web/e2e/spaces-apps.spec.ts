import type { Page } from '@playwright/test';
import { test } from './accounts';
import { expectAccessible } from './axe';
import { expect, LOFT, signIn, uniqueName } from './fixtures';
import { spaceAndAppPages } from './pages';
import { visit } from './visit';

/** Name of the project, the template, the app, the space and the tenant cluster. */
let name: string;
const inProject = (plural: string) => `${LOFT}/namespaces/p-${name}/${plural}`;

const MANIFESTS = 'apiVersion: v1\nkind: ConfigMap\nmetadata: {name: settings}\ndata: {size: "{{ .Values.size }}"}\n';
const PARAMETERS = [{ variable: 'size', label: 'Size', type: 'number', max: 10, required: true }];

test.beforeEach(async ({ context, api, account }) => {
  name = uniqueName('sandbox');
  const create = (plural: string, spec: object) => api('POST', `${LOFT}/${plural}`, { metadata: { name }, spec });
  const definition = { parameters: PARAMETERS, config: { manifests: MANIFESTS } };
  await create('apps', { versions: ['1.0.0', '1.1.0'].map((version) => ({ version, ...definition })) });
  await create('spacetemplates', { parameters: PARAMETERS, template: { objects: MANIFESTS } });
  // The project allows no cluster that exists, so nothing is ever deployed. `cargo xtask e2e vcluster` tests that part.
  await create('projects', {
    allowedClusters: [{ name: 'nowhere' }],
    allowedTemplates: [{ kind: 'SpaceTemplate', name }],
    members: [{ kind: 'User', name: account.name, clusterRole: 'loft-management-project-user' }],
  });
  await signIn(context, { accessKey: account.accessKey });
});

test.afterEach(async ({ api }) => {
  // A failed setup leaves only some of these behind.
  await Promise.allSettled(
    ['projects', 'spacetemplates', 'apps'].map((kind) => api('DELETE', `${LOFT}/${kind}/${name}`)),
  );
});

test.use({ signedIn: false });

const button = (page: Page, label: string) => page.getByRole('button', { name: label, exact: true });
const textbox = (page: Page, label: string) => page.getByRole('textbox', { name: label, exact: true });

async function choose(page: Page, label: string, option: string) {
  await page.getByRole('combobox', { name: label, exact: true }).click();
  await page.getByRole('option', { name: option, exact: true }).click();
}

/** Submits a form with a parameter that the server rejects, and then with the value 3. */
async function submitWithSize(page: Page, action: string) {
  await textbox(page, 'Size').fill('11');
  await button(page, action).click();
  await expect(textbox(page, 'Size')).toHaveAccessibleDescription(/Must be at most/);
  await textbox(page, 'Size').fill('3');
  await button(page, action).click();
  await expect(page.getByRole('heading', { name, level: 1 })).toBeVisible();
}

async function remove(page: Page, action: string) {
  await button(page, 'More actions').click();
  await page.getByRole('menuitem', { name: action, disabled: false }).click();
  await page.getByLabel(`Type ${name} to confirm`).fill(name);
  await button(page, action).click();
}

test('a member creates a space, installs and upgrades an app in it, and removes both', async ({ page, api }) => {
  const read = (plural: string) => api('GET', `${inProject(plural)}/${name}`);
  await page.goto(`/ui/spaces?project=${name}`);
  await button(page, 'Create space').click();
  await textbox(page, 'Name').fill(name);
  await submitWithSize(page, 'Create');
  expect((await read('spaceinstances')).spec).toMatchObject({ templateRef: { name }, parameters: 'size: 3\n' });
  await button(page, 'Sleep').click();
  await page.getByRole('dialog').getByRole('button', { name: 'Sleep' }).click();
  await button(page, 'Wake up').click();
  await expect(button(page, 'Sleep')).toBeVisible();
  await button(page, 'Connect').click();
  await expect(page.getByRole('dialog')).toContainText(`hanse space connect ${name} --project ${name}`);

  await page.goto(`/ui/apps/catalog?project=${name}`);
  await button(page, name).click();
  await choose(page, 'Destination', `Space ${name}`);
  await choose(page, 'Version', '1.0.0');
  await submitWithSize(page, 'Install');
  await expect(page.getByText('Outdated')).toBeVisible();
  for (const path of spaceAndAppPages(name, name)) {
    await visit(page, path);
    await expectAccessible(page);
  }

  await button(page, 'Select 1.1.0').click();
  await button(page, 'Upgrade').click();
  await expect(page).toHaveURL(`/ui/apps/${name}/${name}`);
  expect((await read('appinstances')).spec).toMatchObject({
    templateRef: { name, version: '1.1.0' },
    parameters: { size: 3 },
    destination: { space: { name } },
  });
  await remove(page, 'Uninstall');
  await expect(page.getByText('No installed apps')).toBeVisible();
  await page.getByRole('link', { name: 'Spaces', exact: true }).click();
  await page.getByRole('table', { name: 'Spaces' }).getByRole('link', { name }).click();
  await remove(page, 'Delete');
  await expect(page.getByText('No spaces yet')).toBeVisible();
});

test('an external tenant cluster offers only the actions that apply to it', async ({ page, api, account }) => {
  const spec = { external: true, template: {}, owner: { user: account.name } };
  await api('POST', inProject('virtualclusterinstances'), { metadata: { name }, spec });
  await page.goto(`/ui/tenants/${name}/${name}`);
  await expect(page.locator('header').getByText('External', { exact: true })).toBeVisible();
  const tabs = page.getByRole('navigation', { name: 'Tabs' }).getByRole('link');
  await expect(tabs).toHaveText(['Overview', 'Workloads', 'Load', 'Configuration', 'Sharing']);
  await expect(button(page, 'Sleep')).toHaveCount(0);
  await button(page, 'More actions').click();
  await expect(page.getByRole('menuitem')).toHaveText(['Download manifest', 'Delete']);
});
