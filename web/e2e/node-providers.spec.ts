import type { Locator, Page } from '@playwright/test';
import { expect, LOFT, test, uniqueName } from './fixtures';
import { visit } from './visit';

async function choose(dialog: Locator, field: string, option: string) {
  await dialog.getByRole('combobox', { name: field }).click();
  await dialog.page().getByRole('option', { name: option }).click();
}

async function openForm(page: Page, name: string, kind: string) {
  await visit(page, '/nodes/providers?create=true');
  const dialog = page.getByRole('dialog');
  await dialog.getByRole('textbox', { name: /^Name/ }).fill(name);
  await choose(dialog, 'Kind', kind);
  return { dialog, create: dialog.getByRole('button', { name: 'Create', exact: true }) };
}

test('a module that is chosen and left blank is rejected at its field', async ({ page }) => {
  const { dialog, create } = await openForm(page, uniqueName('tofu'), 'OpenTofu');
  await choose(dialog, 'Machine module', 'Inline');
  await dialog.getByRole('textbox', { name: 'Source' }).fill('# Nothing');
  await choose(dialog, 'Environment module', 'Git');
  await create.click();
  await expect(dialog.getByRole('textbox', { name: 'Repository' })).toHaveAttribute('aria-invalid', 'true');
});

test('a KubeVirt provider needs a disk image', async ({ page, api }) => {
  const name = uniqueName('kubevirt');
  const { dialog, create } = await openForm(page, name, 'KubeVirt');
  await dialog.getByRole('combobox', { name: 'Connected cluster' }).fill('eu');
  await dialog.getByRole('textbox', { name: 'Namespace' }).fill('machines');
  await expect(create).toBeDisabled();
  await dialog.getByRole('textbox', { name: 'Disk image' }).fill('example.com/node:1');
  await create.click();
  await expect(page.getByRole('heading', { name })).toBeVisible();
  const { spec } = await api('GET', `${LOFT}/nodeproviders/${name}`);
  await api('DELETE', `${LOFT}/nodeproviders/${name}`);
  expect(spec.kubeVirt.clusterRef).toEqual({ cluster: 'eu', namespace: 'machines' });
  expect(spec.kubeVirt.virtualMachineTemplate.spec.template.spec.volumes).toEqual([
    { name: 'root', containerDisk: { image: 'example.com/node:1' } },
  ]);
});

test('a cloud preset needs its IDs, and amounts are stored with their units', async ({ page, api }) => {
  const name = uniqueName('preset');
  const { dialog, create } = await openForm(page, name, 'Simulated');
  await choose(dialog, 'Cloud preset', 'AWS');
  await expect(dialog.getByText('This module has never been run against AWS')).toBeVisible();
  await expect(create).toBeDisabled();
  for (const key of ['image', 'subnet']) {
    await dialog.getByRole('textbox', { name: `aws.hanse.dev/${key}` }).fill('id');
  }
  const cost = dialog.getByRole('textbox', { name: 'Cost per hour' });
  await expect(cost).toHaveValue('1.2');
  await cost.clear();
  await cost.pressSequentially('2.05');
  await dialog.getByRole('textbox', { name: 'memory' }).fill('2');
  await dialog.getByRole('combobox', { name: 'Unit of memory' }).selectOption('TiB');
  await create.click();
  await expect(page.getByRole('heading', { name })).toBeVisible();
  const { spec } = await api('GET', `${LOFT}/nodeproviders/${name}`);
  await api('DELETE', `${LOFT}/nodeproviders/${name}`);
  expect(spec.terraform.nodeTemplate.inline).toContain('resource "aws_instance"');
  expect(spec.terraform.nodeTypes[0]).toMatchObject({ cost: 2050, resources: { memory: '2Ti' } });
});

test('a connection test shows what it checked, and what failed', async ({ page, api }) => {
  const nodeTypes = [{ name: 'small', resources: { cpu: '2', memory: '4Gi' } }];
  const terraform = { nodeTypes, nodeTemplate: { inline: '# Nothing' }, credentialsSecret: 'missing' };
  for (const [spec, summary, check] of [
    [{ simulated: { nodeTypes } }, 'No check failed.', /Node type small Passed/],
    [{ terraform }, 'The test failed.', /Settings Failed.*does not exist/],
  ] as const) {
    const name = uniqueName('tested');
    await api('POST', `${LOFT}/nodeproviders`, { metadata: { name }, spec });
    await visit(page, `/nodes/providers/${name}`);
    await page.getByRole('button', { name: 'Test connection' }).click();
    await expect(page.getByText(summary)).toBeVisible();
    if ('simulated' in spec) await page.getByText('1 check has passed').click();
    await expect(page.getByRole('listitem').filter({ hasText: check })).toBeVisible();
    await api('DELETE', `${LOFT}/nodeproviders/${name}`);
  }
});
