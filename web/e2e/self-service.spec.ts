import { readFileSync } from 'node:fs';
import type { Page } from '@playwright/test';
import { parse } from 'yaml';
import { expect, hanse, LOFT, signIn, test, uniqueName } from './fixtures';

/** Name of both the project and its only member. */
const name = uniqueName('self');
const TENANTS = `${LOFT}/namespaces/p-${name}/virtualclusterinstances`;
const member = { accessKey: '' };

test.use({ signedIn: false });

test.beforeAll(async ({ api }) => {
  await api('POST', `${LOFT}/users`, { metadata: { name }, spec: {} });
  await hanse('project', 'create', name);
  await api('PATCH', `${LOFT}/projects/${name}`, {
    spec: {
      members: [{ kind: 'User', group: 'storage.loft.sh', name, clusterRole: 'loft-management-project-user' }],
      quotas: { project: { 'requests.cpu': '2' } },
    },
  });
  member.accessKey = (await hanse('key', 'create', '--user', name)).trim();
});

test.afterAll(async () => {
  await hanse('project', 'delete', name, '--yes');
  await hanse('user', 'delete', name, '--yes');
});

const button = (page: Page, label: string) => page.getByRole('button', { name: label, exact: true });
const field = (page: Page, label: string) => page.getByRole('combobox', { name: label, exact: true });
const tab = (page: Page, label: string) => page.getByLabel('Tabs').getByRole('link', { name: label });

function deployment(cpu: string) {
  const labels = { app: 'shop' };
  const containers = [{ name: 'app', image: 'shop:1', resources: { requests: { cpu } } }];
  const spec = { selector: { matchLabels: labels }, template: { metadata: { labels }, spec: { containers } } };
  return { apiVersion: 'apps/v1', kind: 'Deployment', metadata: { name: 'shop' }, spec };
}

test('a member deploys, finds out why the pods are rejected, and corrects that', async ({ context, page, api }) => {
  const spec = { owner: { user: name }, simulatedNodes: 1, template: {} };
  await api('POST', TENANTS, { metadata: { name: 'dev' }, spec });
  await signIn(context, member);
  await page.goto(`/ui/tenants/${name}/dev/workloads?kind=deployments.apps`);
  await button(page, 'Create').click();
  const dialog = page.getByRole('dialog');
  const create = async (...manifests: object[]) => {
    const text = manifests.map((manifest) => JSON.stringify(manifest)).join('\n---\n');
    await dialog.getByRole('textbox', { name: 'Manifests' }).fill(text);
    await dialog.getByRole('button', { name: 'Create' }).click();
  };
  const settings = { apiVersion: 'v1', kind: 'ConfigMap', metadata: { name: 'settings' } };
  await create(settings, { ...deployment('3'), spek: {} });
  await expect(dialog.getByRole('alert')).toContainText(/Deployment shop was not created: .*unknown field "spek"/);
  await create(settings, deployment('3'));
  await expect(page.getByText('Created 2 objects.')).toBeVisible();

  const activity: string[] = [];
  page.on('request', (request) => {
    if (request.headers()['x-hanse-no-activity'] === 'false') activity.push(request.method());
  });
  await tab(page, 'Overview').click();
  const problems = page.getByRole('region', { name: 'Problems' });
  const figures = page.getByLabel('Key figures');
  await expect(problems).toContainText(/Deployment shop cannot create pods.*exceeded quota: project/i);
  await expect(problems).not.toContainText('rpc error');
  await expect(figures).toContainText(/Workloads 1 0 ready.*Cost \$\d/);
  await page.goto('/ui/');
  await page.getByRole('link', { name: 'Deployment shop in dev cannot create pods' }).click();
  await problems.getByRole('link').click();
  await button(page, 'Edit').click();
  const editor = dialog.getByRole('textbox', { name: 'YAML' });
  await editor.getByText('cpu: "3"').click();
  await page.keyboard.press('End');
  await page.keyboard.press('Shift+Home');
  await page.keyboard.insertText('cpu: 500m');
  await button(page, 'Save').click();
  await expect(page.getByText('Saved shop.')).toBeVisible();

  await page.goto(`/ui/tenants/${name}/dev`);
  await expect(figures).toContainText(/Workloads 1 1 ready.*CPU cores 0\.5/);
  await expect(problems).toContainText('No workload, pod or node has a problem');
  await expect(page.getByRole('region', { name: 'Quota' })).toContainText('0.5 of 2 CPU cores requested');
  expect(activity).toEqual(['PATCH']);

  await button(page, 'Connect').click();
  const [download] = await Promise.all([page.waitForEvent('download'), button(page, 'Download CA').click()]);
  expect(readFileSync(await download.path(), 'utf8')).toMatch(/^-----BEGIN CERTIFICATE-----/);
  await expect(dialog.getByRole('group', { name: 'login command' })).toContainText('--ca-file hanse-ca.pem');
});

test('a member adds a pool, an add-on and a schedule with the form', async ({ context, page, api }) => {
  const metadata = { name: 'train', annotations: { 'sleepmode.loft.sh/force': 'true' } };
  const template = { helmRelease: { values: '# Kept\npolicies: {podSecurityStandard: baseline}\n' } };
  await api('POST', TENANTS, { metadata, spec: { owner: { user: name }, template } });
  await signIn(context, member);
  await page.goto(`/ui/tenants/${name}/train/snapshots`);
  await page.getByRole('link', { name: 'Add a schedule' }).click();
  await field(page, 'Schedule').pressSequentially('0 3 29 2 *');
  await field(page, 'Days to keep').fill('14');
  await page.getByRole('button', { name: /^Node pools/ }).click();
  await button(page, 'Add dynamic pool').click();
  await field(page, 'Provider').fill('simulated');
  await field(page, 'GPU models').click();
  await page.getByRole('option', { name: 'h100', exact: true }).click();
  await field(page, 'Memory limit').pressSequentially('512');
  await button(page, 'Add taint').click();
  await page.getByRole('button', { name: /^Add-ons/ }).click();
  await page.getByRole('switch', { name: /^Resource metrics/ }).check();
  await expect(page.getByRole('textbox', { name: 'vcluster.yaml' })).toContainText('memory: 512Gi');
  await button(page, 'Save').click();
  await expect(page.getByText('Saved train.')).toBeVisible();

  const { values } = (await api('GET', `${TENANTS}/train`)).spec.template.helmRelease;
  expect(values.startsWith(template.helmRelease.values)).toBe(true);
  const pool = {
    name: 'workers',
    nodeTypeSelector: [{ property: 'hanse.dev/gpu-model', values: ['h100'] }],
    limits: { memory: '512Gi' },
    taints: [{ key: 'nvidia.com/gpu', effect: 'NoSchedule' }],
  };
  expect(parse(values)).toMatchObject({
    snapshots: { auto: { schedule: '0 3 29 2 *', retention: { period: 14 } } },
    privateNodes: { enabled: true, autoNodes: [{ provider: 'simulated', dynamic: [pool] }] },
    deploy: { metricsServer: { enabled: true } },
  });
});
