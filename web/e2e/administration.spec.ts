import type { Locator, Page } from '@playwright/test';
import { expect, LOFT, test, uniqueName } from './fixtures';

/** Adds a tag. Leaving the field closes its suggestions. */
async function addTag(dialog: Locator, label: string, value: string) {
  const input = dialog.getByRole('combobox', { name: label, exact: true });
  await input.fill(value);
  await input.press('Enter');
  await input.blur();
}

async function deleteRow(page: Page, name: string, noun: string) {
  await page.getByRole('button', { name: `Actions for ${name}` }).click();
  await page.getByRole('menuitem', { name: 'Delete' }).click();
  await page.getByRole('button', { name: `Delete ${noun}` }).click();
  await expect(page.getByRole('row', { name })).toBeHidden();
}

test('a project secret follows a shared secret, and keeps its value when that is deleted', async ({ page, api }) => {
  const name = uniqueName('shared');
  const dialog = page.getByRole('dialog');
  const copied = async () => (await api('GET', `${LOFT}/namespaces/p-${name}/projectsecrets/copy`)).spec.data;
  await api('POST', `${LOFT}/projects`, { metadata: { name }, spec: {} });

  await page.goto('/ui/access/secrets?create=true');
  await dialog.getByRole('textbox', { name: /^Name/ }).fill(name);
  await addTag(dialog, 'Projects', name);
  await dialog.getByRole('combobox', { name: 'New key' }).fill('password');
  await page.keyboard.press('Enter');
  await dialog.getByRole('textbox', { name: 'password' }).fill('one');
  await dialog.getByRole('button', { name: 'Create', exact: true }).click();
  await expect(page.getByRole('row', { name })).toContainText('password');

  await page.goto(`/ui/projects/${name}/secrets?create=true`);
  await dialog.getByRole('textbox', { name: /^Name/ }).fill('copy');
  await dialog.getByRole('combobox', { name: 'Source' }).click();
  await page.getByRole('option', { name: 'Shared secret' }).click();
  await dialog.getByRole('textbox', { name: /^Shared secret/ }).fill(name);
  await dialog.getByRole('button', { name: 'Create', exact: true }).click();
  await expect(page.getByRole('row', { name: 'copy' })).toContainText('Synced');
  expect(await copied()).toEqual({ password: btoa('one') });

  await page.goto(`/ui/access/secrets?edit=${name}`);
  await dialog.getByRole('textbox', { name: 'password' }).fill('two');
  await dialog.getByRole('button', { name: 'Save' }).click();
  await expect.poll(copied).toEqual({ password: btoa('two') });

  await deleteRow(page, name, 'shared secret');
  await page.goto(`/ui/projects/${name}/secrets?secret=copy`);
  await expect(dialog).toContainText('is not granted to this project');
  expect(await copied()).toEqual({ password: btoa('two') });
  await api('DELETE', `${LOFT}/projects/${name}`);
});

test('an administrator gives a user a role in a connected cluster, extends it and takes it away', async ({
  page,
  api,
}) => {
  const name = uniqueName('operators');
  const dialog = page.getByRole('dialog');
  const row = page.getByRole('row', { name });
  await page.goto('/ui/');
  await page.getByRole('link', { name: 'Cluster access' }).click();
  await page.getByRole('button', { name: 'Create cluster access' }).click();
  await dialog.getByRole('textbox', { name: /^Name/ }).fill(name);
  await addTag(dialog, 'Clusters', 'lab');
  await addTag(dialog, 'Users', 'bob');
  await dialog.getByRole('button', { name: 'Create', exact: true }).click();
  await expect(row).toContainText('bob');

  await row.getByRole('button', { name, exact: true }).click();
  await addTag(dialog, 'Roles', 'edit');
  await dialog.getByRole('button', { name: 'Save' }).click();
  await expect(row).toContainText('view, edit');
  expect((await api('GET', `${LOFT}/clusteraccesses/${name}`)).spec).toMatchObject({
    clusters: ['lab'],
    localClusterAccessTemplate: {
      spec: { users: [{ user: 'bob' }], clusterRoles: [{ name: 'view' }, { name: 'edit' }] },
    },
  });
  await deleteRow(page, name, 'cluster access');
});

test('a new version of a space template leaves the previous one as it is', async ({ page, api }) => {
  const name = uniqueName('namespace');
  const dialog = page.getByRole('dialog');
  const row = page.getByRole('row', { name });
  const objects = dialog.getByRole('textbox', { name: 'Objects' });
  const first = 'apiVersion: v1\nkind: ConfigMap\nmetadata:\n  name: first\n';
  const second = first.replace('first', 'second');
  await page.goto('/ui/space-templates?create=true');
  await dialog.getByRole('textbox', { name: /^Name/ }).fill(name);
  await objects.fill(first);
  await dialog.getByRole('button', { name: 'Add parameter' }).click();
  await dialog.getByRole('textbox', { name: /^Variable/ }).fill('size');
  await dialog.getByRole('button', { name: 'Create', exact: true }).click();
  await expect(row).toContainText('1.0.0');

  await row.getByRole('button', { name, exact: true }).click();
  await objects.fill(second);
  await dialog.getByRole('button', { name: 'New version' }).click();
  await dialog.getByRole('button', { name: 'Save' }).click();
  await expect(row).toContainText('1.1.0');
  const parameters = [{ variable: 'size' }];
  expect((await api('GET', `${LOFT}/spacetemplates/${name}`)).spec.versions).toMatchObject([
    { version: '1.0.0', parameters, template: { objects: first } },
    { version: '1.1.0', parameters, template: { objects: second } },
  ]);
  await deleteRow(page, name, 'space template');
});
