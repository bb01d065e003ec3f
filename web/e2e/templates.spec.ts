import { expect, LOFT, test, uniqueName } from './fixtures';

let name: string;
let path: string;

test.beforeEach(() => {
  name = uniqueName('templates');
  path = `${LOFT}/virtualclustertemplates/${name}`;
});

test.afterEach(async ({ api }) => {
  // Not every test leaves both behind.
  await Promise.allSettled([api('DELETE', path), api('DELETE', `${LOFT}/projects/${name}`)]);
});

test('an administrator writes a template with a parameter, previews it and deletes it', async ({ page, api }) => {
  const dialog = page.getByRole('dialog');
  await page.goto('/ui/templates?create=true');
  await dialog.getByRole('textbox', { name: /^Name/ }).fill(name);
  const source = dialog.getByRole('textbox', { name: 'vcluster.yaml', exact: true });
  await source.fill('# Kept\nsleep:\n  auto:\n    afterInactivity: 2h\n');
  await expect(dialog.getByRole('combobox', { name: 'Sleep after' })).toHaveValue('2h');
  await dialog.getByRole('combobox', { name: 'Pods' }).pressSequentially('{{ .Values.pods }}');
  await expect(source).toContainText('count/pods: {{ .Values.pods }}');

  await dialog.getByText('Parameters (0)').click();
  await dialog.getByRole('button', { name: 'Add parameter' }).click();
  const variable = dialog.getByRole('textbox', { name: 'Variable' });
  await variable.fill('not valid');
  await dialog.getByRole('button', { name: 'Create', exact: true }).click();
  await expect(variable).toHaveAccessibleDescription(/separated by dots/);
  await variable.fill('pods');
  await dialog.getByRole('textbox', { name: 'Default', exact: true }).fill('7');
  const rendered = dialog.getByRole('textbox', { name: 'Rendered vcluster.yaml' });
  await expect(rendered).toContainText('count/pods: 7');
  await dialog.getByRole('group', { name: 'Preview' }).getByRole('textbox', { name: 'pods' }).fill('9');
  await expect(rendered).toContainText('count/pods: 9');
  await dialog.getByRole('button', { name: 'Create', exact: true }).click();
  await expect(page.getByRole('heading', { name, level: 1 })).toBeVisible();
  const values = expect.stringMatching(/^# Kept\n[^]*count\/pods: \{\{ \.Values\.pods \}\}\n$/);
  expect((await api('GET', path)).spec.versions).toMatchObject([
    { version: '1.0.0', parameters: [{ variable: 'pods', defaultValue: '7' }], template: { helmRelease: { values } } },
  ]);

  await page.getByRole('button', { name: `Actions for ${name}` }).click();
  await page.getByRole('menuitem', { name: 'Delete' }).click();
  await dialog.getByLabel(`Type ${name} to confirm`).fill(name);
  await dialog.getByRole('button', { name: 'Delete template' }).click();
  await expect(page).toHaveURL(/\/ui\/templates$/);
  await expect(api('GET', path)).rejects.toThrow('404');
});

test('a new version waits while rollouts are paused, and then reaches a tenant cluster', async ({ page, api }) => {
  const definition = (idle: string) => ({ helmRelease: { values: `sleep:\n  auto:\n    afterInactivity: ${idle}\n` } });
  const tenants = `${LOFT}/namespaces/p-${name}/virtualclusterinstances`;
  const applied = async () => (await api('GET', `${tenants}/follower`)).status?.appliedTemplate?.version;
  await api('POST', `${LOFT}/virtualclustertemplates`, {
    metadata: { name },
    spec: { versions: [{ version: '1.0.0', template: definition('1h') }] },
  });
  await api('POST', `${LOFT}/projects`, {
    metadata: { name },
    spec: { allowedClusters: [{ name: '*' }], allowedTemplates: [{ name }] },
  });
  await api('POST', tenants, {
    metadata: { name: 'follower', annotations: { 'sleepmode.loft.sh/force': 'true' } },
    spec: { templateRef: { name, version: '1.x.x' } },
  });
  await expect.poll(applied).toBe('1.0.0');
  const tab = (label: string) => page.getByRole('navigation', { name: 'Tabs' }).getByRole('link', { name: label });
  await page.goto(`/ui/templates/${name}/rollout`);
  await page.getByRole('button', { name: 'Pause' }).click();
  await expect(page.getByText('Rollouts are paused')).toBeVisible();

  await tab('Versions').click();
  await page.getByRole('button', { name: 'New version' }).click();
  await expect(page.getByText('Publishing updates 1 tenant cluster in a rollout.')).toBeVisible();
  await page.getByRole('combobox', { name: 'Sleep after' }).fill('3h');
  await page.getByRole('button', { name: 'Publish 1.1.0' }).click();
  await expect(page.getByText('Published version 1.1.0.')).toBeVisible();
  expect((await api('GET', path)).spec.versions).toMatchObject([
    { version: '1.0.0', template: definition('1h') },
    { version: '1.1.0', template: definition('3h') },
  ]);
  await tab('Versions').click();
  await expect(page.getByRole('textbox', { name: 'Changes to vcluster.yaml' })).toContainText(/1h[^]*3h/);

  await tab('Rollout').click();
  await expect(page.getByRole('row', { name: 'follower' })).toContainText('Waiting');
  await page.getByRole('button', { name: 'Resume' }).click();
  await expect(page.getByText('1 of 1 tenant cluster processed')).toBeVisible();
  await expect.poll(applied).toBe('1.1.0');
});
