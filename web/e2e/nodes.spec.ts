import type { Page } from '@playwright/test';
import { expectAccessible } from './axe';
import { expect, hanse, LOFT, signIn, test, uniqueName, type Api } from './fixtures';
import { createGpuPod } from './gpuPods';
import { visit } from './visit';

/** Name of the provider, its GPU model, the profile, the project, its member and the reservation. */
const name = uniqueName('nodes');
const NAMESPACE = `${LOFT}/namespaces/p-${name}`;
const RESERVATION = `/apis/hanse.dev/v1/gpureservations/${name}`;

test.afterEach(async ({ api }) => {
  // A test that has failed leaves only some of these behind.
  await Promise.allSettled([api('DELETE', `${NAMESPACE}/virtualclusterinstances/train`), api('DELETE', RESERVATION)]);
  for (const plural of ['virtualclusterinstances', 'nodeclaims']) {
    await expect.poll(async () => (await api('GET', `${NAMESPACE}/${plural}`)).items).toEqual([]);
  }
  await Promise.allSettled(
    ['projects', 'nodeproviders', 'nodeprofiles', 'users'].map((kind) => api('DELETE', `${LOFT}/${kind}/${name}`)),
  );
});

async function createProvider(page: Page) {
  await visit(page, '/nodes/providers?create=true');
  const dialog = page.getByRole('dialog');
  await dialog.getByRole('textbox', { name: /^Name/ }).fill(name);
  await dialog.getByRole('textbox', { name: 'Type name' }).fill('gpu');
  await dialog.getByRole('textbox', { name: 'Machine limit' }).fill('4');
  const add = async (group: string, key: string, value: string) => {
    const fields = dialog.getByRole('group', { name: group, exact: true });
    await fields.getByRole('combobox', { name: /^New / }).fill(key);
    await page.keyboard.press('Enter');
    await fields.getByRole('textbox', { name: key }).fill(value);
  };
  await add('Resources', 'nvidia.com/gpu', '1');
  await add('Properties', 'hanse.dev/gpu-model', 'not a label');
  await dialog.getByRole('button', { name: 'Create', exact: true }).click();
  const model = dialog.getByRole('textbox', { name: 'hanse.dev/gpu-model' });
  await expect(model).toHaveAttribute('aria-invalid', 'true');
  await model.fill(name);
  await expect(dialog.getByRole('textbox', { name: 'YAML' })).toContainText(`hanse.dev/gpu-model: ${name}`);
  await dialog.getByRole('button', { name: 'Create', exact: true }).click();
  await expect(page.getByRole('row', { name: `${name}.gpu` })).toContainText('0 of 4');
}

async function createProfile(page: Page) {
  await visit(page, '/nodes/profiles?create=true');
  const dialog = page.getByRole('dialog');
  await dialog.getByRole('textbox', { name: /^Name/ }).fill(name);
  const taints = dialog.getByRole('group', { name: 'Taints', exact: true });
  await taints.getByRole('button', { name: 'Add taint' }).click();
  await taints.getByRole('textbox', { name: 'Key' }).fill('dedicated');
  await dialog.getByRole('button', { name: 'Create', exact: true }).click();
  await expect(page.getByRole('row', { name })).toContainText('dedicated:NoSchedule');
}

async function restrictProject(page: Page) {
  const dialog = page.getByRole('dialog');
  await visit(page, `/projects/${name}/allowed?edit=true`);
  await dialog.getByRole('switch', { name: 'Allow all node types' }).uncheck();
  await dialog.getByRole('combobox', { name: 'Allowed node types' }).fill(`${name}.*`);
  await page.keyboard.press('Enter');
  await page.keyboard.press('Tab');
  await dialog.getByRole('button', { name: 'Save' }).click();
  await expect(dialog).toBeHidden();

  await visit(page, `/projects/${name}/quotas?edit=true`);
  const limits = dialog.getByRole('group', { name: 'Whole project' });
  await limits.getByRole('combobox', { name: 'Resource to limit' }).fill('gpu.hanse');
  await page.getByRole('option', { name: `gpu.hanse.dev/${name}` }).click();
  await limits.getByRole('textbox', { name: `${name} GPUs` }).fill('1');
  await dialog.getByRole('button', { name: 'Save' }).click();
  await expect(dialog).toBeHidden();
}

async function reserve(page: Page, api: Api) {
  const dialog = page.getByRole('dialog');
  await visit(page, '/gpus/reservations?create=true');
  await dialog.getByRole('textbox', { name: /^Name/ }).fill(name);
  await dialog.getByRole('combobox', { name: 'Project' }).fill(name);
  await page.getByRole('option', { name }).click();
  await dialog.getByRole('combobox', { name: 'GPU model' }).fill(name);
  await dialog.getByRole('textbox', { name: 'Number of GPUs' }).fill('3');
  await dialog.getByLabel('End (UTC)').fill(new Date(Date.now() + 86_400_000).toISOString().slice(0, 16));
  await dialog.getByRole('button', { name: 'Reserve', exact: true }).click();
  await expect(page.getByRole('row', { name })).toContainText('Active');
  await expect(page.getByRole('row', { name })).toContainText(`3 × ${name}.gpu`);

  await page.getByRole('row', { name }).getByRole('button').first().click();
  await dialog.getByRole('textbox', { name: 'Number of GPUs' }).fill('2');
  await dialog.getByRole('button', { name: 'Save' }).click();
  await expect(dialog).toBeHidden();
  expect((await api('GET', RESERVATION)).spec).toMatchObject({ project: name, model: name, gpus: 2 });
}

/** Creates a tenant cluster with a dynamic pool, and two pods that need a GPU each. */
async function startWork(page: Page, api: Api) {
  const privateNodes = { enabled: true, autoNodes: [{ provider: name, dynamic: [{ name: 'workers' }] }] };
  const tenant = { owner: { user: name }, template: { helmRelease: { values: JSON.stringify({ privateNodes }) } } };
  await api('POST', `${NAMESPACE}/virtualclusterinstances`, { metadata: { name: 'train' }, spec: tenant });
  for (const pod of ['first', 'second']) await createGpuPod(page, { project: name, name: 'train' }, pod, 1, name);
}

async function inspectAndRelease(page: Page) {
  await page.goto(`/ui/tenants/${name}/train/nodes`);
  await expect(page.getByRole('region', { name: 'Waiting pods' })).toContainText('GpuQuotaExceeded');
  await expect(page.getByRole('region', { name: 'Pools' })).toContainText('1 of 1');
  await page
    .getByRole('row', { name: `${name}.gpu` })
    .getByRole('button')
    .first()
    .click();
  const drawer = page.getByRole('dialog', { name: /^Node / });
  await expect(drawer.getByRole('region', { name: 'Conditions' })).toContainText('Initialized');
  await expect(drawer.getByRole('group', { name: 'log lines' })).toContainText(/^\d{4}-/);
  await expectAccessible(page);
  await drawer.getByRole('button', { name: 'Release', exact: true }).click();
  await page.getByRole('button', { name: 'Release node' }).click();
  await expect(drawer).toContainText('This node has been released');
}

async function sleepWithLoss(page: Page) {
  await expect(page.getByRole('region', { name: 'Pools' })).toContainText('1 of 1');
  await page.getByRole('button', { name: 'Sleep', exact: true }).click();
  const dialog = page.getByRole('dialog');
  await expect(dialog).toContainText('1 machine: train-workers-');
  await expect(dialog.getByRole('button', { name: 'Sleep', exact: true })).toBeDisabled();
  await expectAccessible(page);

  await visit(page, '/tenants');
  const row = page.getByRole('row', { name: 'train' });
  await row.getByRole('button').last().click();
  await page.getByRole('menuitem', { name: 'Delete' }).click();
  await expect(dialog).toContainText('2 machines: train-workers-');
  await dialog.getByRole('button', { name: 'Cancel' }).click();
  await row.getByRole('button').last().click();
  await page.getByRole('menuitem', { name: 'Sleep' }).click();
  await dialog.getByRole('textbox', { name: 'Type train to confirm' }).fill('train');
  await dialog.getByRole('button', { name: 'Accept and continue' }).click();
  await expect(row).toContainText('Sleeping');
}

test('an administrator offers GPUs, and a member uses them within a quota', async ({ page, context, api }) => {
  await api('POST', `${LOFT}/users`, { metadata: { name }, spec: {} });
  const members = [{ kind: 'User', name, clusterRole: 'loft-management-project-user' }];
  const spec = { allowedClusters: [{ name: '*' }], allowedNodeTypes: [{ name: '*' }], members };
  await api('POST', `${LOFT}/projects`, { metadata: { name }, spec });
  await createProvider(page);
  await createProfile(page);
  await reserve(page, api);
  await restrictProject(page);
  await startWork(page, api);

  await page.goto('about:blank');
  await signIn(context, { accessKey: (await hanse('key', 'create', name, '--user', name)).trim() });
  await visit(page, `/nodes/types?project=${name}`);
  await expect(page.getByRole('row', { name: `${name}.gpu` })).toBeVisible();
  await expect(page.getByRole('row', { name: 'simulated.' })).toHaveCount(0);
  await expect(page.getByRole('link', { name: 'Providers', exact: true })).toHaveCount(0);
  await visit(page, '/gpus/projects');
  await expect(page.getByRole('meter', { name: `${name} GPUs of ${name}` })).toHaveAttribute('aria-valuenow', '100');
  await inspectAndRelease(page);

  await visit(page, `/tenants/${name}/train/nodes`);
  await page.getByRole('button', { name: 'Join a machine' }).click();
  await page.getByRole('textbox', { name: 'Node name' }).fill('workstation');
  await page.getByRole('combobox', { name: 'Node profile' }).click();
  await page.getByRole('option', { name }).click();
  await page.getByRole('button', { name: 'Create join command' }).click();
  await expect(page.getByRole('group', { name: 'join command' })).toContainText('hanse node join');
  await page.getByRole('button', { name: 'Done' }).click();
  await expect(page.getByRole('row', { name: 'workstation' })).toContainText('Own machine');
  expect((await api('GET', `${NAMESPACE}/nodeclaims/workstation`)).spec.profileRef).toBe(name);
  await sleepWithLoss(page);
});
