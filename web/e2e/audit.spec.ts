import { readFileSync } from 'node:fs';
import { test } from './accounts';
import { expect, LOFT, signIn, uniqueName } from './fixtures';
import { visit } from './visit';

test('a change appears live, and can be found, read and exported', async ({ page, api }) => {
  const name = uniqueName('audit');
  const rows = page.getByRole('row', { name });
  await api('POST', `${LOFT}/teams`, { metadata: { name }, spec: {} });
  await page.goto('/ui/audit');
  await page.getByRole('searchbox', { name: 'Search audit events' }).fill(name);
  await expect(page.getByText('1 event in total')).toBeVisible();
  await expect(rows).toHaveText([/adminCreated team.*Succeeded/]);

  await page.getByRole('button', { name: 'Pause' }).click();
  await api('DELETE', `${LOFT}/teams/${name}`);
  await expect(page.getByText('Paused, 1 new')).toBeVisible();
  await expect(rows).toHaveCount(1);
  await page.getByRole('button', { name: 'Resume' }).click();
  await expect(rows).toHaveText([/Deleted team/, /Created team/]);

  await page.getByRole('combobox', { name: 'Verb' }).click();
  await page.getByRole('option', { name: 'create' }).click();
  await expect(rows).toHaveText([/Created team/]);
  await page.getByRole('button', { name: 'Export' }).click();
  const download = page.waitForEvent('download');
  await page.getByRole('menuitem', { name: 'JSON lines' }).click();
  const exported = JSON.parse(readFileSync(await (await download).path(), 'utf8'));
  const sequence: string = exported.annotations['audit.hanse.dev/sequence'];
  const stored = await api('GET', `${LOFT}/events/${sequence.padStart(20, '0')}`);
  expect(stored.status).toMatchObject({ auditID: exported.auditID, verb: 'create', objectRef: { name } });

  await rows.getByRole('button').click();
  await page.reload();
  await expect(page.getByRole('dialog', { name: `Audit event ${sequence}` })).toContainText(stored.status.auditID);

  await page.goto('/ui/audit?' + new URLSearchParams({ q: name, until: new Date(stored.spec.at).toISOString() }));
  await expect(rows).toHaveText([/Created team/]);
});

test('older events are loaded without gaps, back to the first', async ({ page, api }) => {
  // A list of keys is recorded, and leaves nothing else behind.
  const count = async () => (await api('GET', `${LOFT}/events?limit=1`)).metadata.remainingItemCount + 1;
  for (let missing = 110 - (await count()); missing > 0; missing--) {
    await api('GET', `${LOFT}/ownedaccesskeys?limit=1`);
  }
  const last = await api('GET', `${LOFT}/events/${'110'.padStart(20, '0')}`);
  await page.goto(`/ui/audit?until=${new Date(last.spec.at).toISOString()}`);
  await expect(page.getByText(/^100 events since/)).toBeVisible();
  await page.getByRole('button', { name: 'Load older events' }).click();
  await expect(page.getByText(/events in total$/)).toBeVisible();

  await page.getByRole('button', { name: 'Export' }).click();
  const download = page.waitForEvent('download');
  await page.getByRole('menuitem', { name: 'CSV' }).click();
  const lines = readFileSync(await (await download).path(), 'utf8')
    .trim()
    .split('\r\n')
    .slice(1);
  expect(lines.length).toBeGreaterThanOrEqual(110);
  expect(lines.map((line) => line.split(',')[0])).toEqual(lines.map((_, index) => `"${index + 1}"`));
});

test('the overview shows a change as it happens', async ({ page, api }) => {
  const name = uniqueName('audit');
  await page.goto('/ui/');
  const activity = page.getByRole('region', { name: 'Recent activity' });
  await expect(activity.getByRole('listitem').first()).toBeVisible();
  await api('POST', `${LOFT}/teams`, { metadata: { name }, spec: {} });
  await api('DELETE', `${LOFT}/teams/${name}`);
  await expect(activity).toContainText(`admin deleted team ${name}`);
});

test('the operations page shows the checks of the doctor, backups and certificates', async ({ page }) => {
  await page.goto('/ui/operations');
  const checks = page.getByRole('region', { name: 'Checks' });
  await checks.getByText(/checks have passed/).click();
  await expect(checks).toContainText(/\d of \d voters are up/);
  await expect(page.getByRole('region', { name: 'Backups' })).toContainText('14 days');
  await expect(page.getByRole('region', { name: 'Storage', exact: true })).toContainText('built-in');
  await expect(page.getByRole('table', { name: 'Certificates' })).toContainText(/CAin \d+/);
});

test('members see what their role allows, and cause no denial', async ({ page, context, api, account }) => {
  const name = uniqueName('audit');
  const project = `${LOFT}/projects/${name}`;
  const tenants = `${LOFT}/namespaces/p-${name}/virtualclusterinstances`;
  const as = (role: string) => ({
    members: [{ kind: 'User', name: account.name, clusterRole: `loft-management-project-${role}` }],
  });
  const allowedTemplates = [{ kind: 'VirtualClusterTemplate', name: 'ml-workspace' }];
  await api('POST', `${LOFT}/projects`, { metadata: { name }, spec: { ...as('viewer'), allowedTemplates } });
  // The project allows no connected cluster, so nothing starts.
  await api('POST', tenants, { metadata: { name: 'dev' }, spec: {} });
  await signIn(context, { accessKey: account.accessKey });
  await visit(page, `/projects/${name}`);
  await expect(page.getByRole('region', { name: 'Not shared with you' })).toContainText(/dev.*Unschedulable/);
  await expect(page.getByRole('link', { name: 'Audit log' })).toBeHidden();
  await visit(page, '/templates/ml-workspace');
  await expect(page.getByRole('link', { name: 'Definition' })).toBeVisible();

  await api('PATCH', project, { spec: as('admin') });
  await visit(page, `/projects/${name}/audit`);
  await api('PATCH', project, { spec: { quotas: { project: { pods: '7' } } } });
  await page.getByRole('row', { name: 'spec.quotas.project.pods: added 7' }).getByRole('button').click();
  await expect(page.getByRole('dialog')).toContainText(`admin changed project ${name}`);
  expect((await api('GET', `${LOFT}/events?user=${account.name}&result=Denied`)).items).toEqual([]);
  await api('DELETE', `${tenants}/dev`);
  await api('DELETE', project);
});
