import type { Page } from '@playwright/test';
import { test } from './accounts';
import { expectAccessible } from './axe';
import { expect, hanse, LOFT, signIn, uniqueName } from './fixtures';
import { visit } from './visit';

const HANSE = '/apis/hanse.dev/v1';

const button = (page: Page, name: string) => page.getByRole('button', { name, exact: true });

async function choose(page: Page, name: string, option: string) {
  await page.getByRole('combobox', { name, exact: true }).click();
  await page.getByRole('option', { name: option, exact: true }).click();
}

test('an administrator creates, edits and deletes a placement policy', async ({ page, api }) => {
  const name = uniqueName('policy');
  const path = `${HANSE}/placementpolicies/${name}`;
  const row = page.getByRole('row', { name });
  const wait = page.getByLabel('Wait in seconds');
  await page.goto('/ui/failover/policies');
  await button(page, 'Create policy').click();
  await page.getByRole('textbox', { name: /^Name/ }).fill(name);
  await choose(page, 'Allowed regions', 'eu');
  await wait.fill('1');
  await button(page, 'Create').click();
  await expect(wait).toHaveAccessibleDescription(/must be from/);
  await wait.fill('30');
  await button(page, 'Create').click();
  await expect(row).toContainText('After 30 s');

  await button(page, name).click();
  await choose(page, 'Automatic failover', 'Off');
  await page.getByLabel('Seconds before failback').fill('60');
  await button(page, 'Save').click();
  await expect(row).toContainText('Off');
  const failover = { enabled: false, afterSeconds: 30 };
  expect((await api('GET', path)).spec).toEqual({ allowedRegions: ['eu'], failover, failback: { afterSeconds: 60 } });

  await row.getByRole('button', { name: /^Actions for/ }).click();
  await page.getByRole('menuitem', { name: 'Delete' }).click();
  await page.getByLabel(`Type ${name} to confirm`).fill(name);
  await button(page, 'Delete policy').click();
  await expect(row).toHaveCount(0);
  await expect(api('GET', path)).rejects.toThrow('404');
});

// A real drill or drain would move the demo's tenant clusters, which other journeys use.
test('a drill and a drain are previewed without any change', async ({ page, api }) => {
  const dialog = page.getByRole('dialog');
  const drills = async () => (await api('GET', `${HANSE}/drills`)).items.length;
  const before = await drills();
  await page.goto('/ui/failover?dialog=drill');
  await choose(page, 'Region', 'us');
  await expect(dialog.getByRole('status')).toHaveText('The quorum holds without us.');
  await expect(button(page, 'Start drill')).toBeEnabled();
  await page.getByLabel('Duration in seconds').fill('5');
  await expect(dialog.getByRole('alert')).toContainText('must be from 10 to 3600 seconds');
  await expect(button(page, 'Start drill')).toBeDisabled();
  expect(await drills()).toBe(before);

  const { region } = (await api('GET', `${LOFT}/namespaces/p-default/virtualclusterinstances/demo`)).status.placement;
  await page.goto('/ui/regions');
  await button(page, `Actions for region ${region}`).click();
  await page.getByRole('menuitem', { name: 'Drain' }).click();
  await expect(dialog.getByRole('listitem').filter({ hasText: 'default/demo' })).toContainText(`${region} →`);
  expect((await api('GET', `${HANSE}/regions/${region}`)).spec.drain).toBeUndefined();
});

test('a member moves a tenant cluster within its policy, and sees the move', async ({
  page,
  context,
  api,
  account,
}) => {
  const project = uniqueName('move');
  const tenants = `${LOFT}/namespaces/p-${project}/virtualclusterinstances`;
  const host = async () => (await api('GET', `${tenants}/dev`)).status?.placement?.cluster;
  const policy = { metadata: { name: project }, spec: { allowedRegions: ['eu', 'us'] } };
  await api('POST', `${HANSE}/placementpolicies`, policy);
  await hanse('project', 'create', project);
  try {
    await hanse('member', 'add', '--project', project, '--user', account.name, '--role', 'admin');
    // A sleeping tenant cluster costs no process.
    const metadata = { name: 'dev', annotations: { 'sleepmode.loft.sh/force': 'true' } };
    const spec = { owner: { user: account.name }, templateRef: { name: 'standard' }, clusterRef: { cluster: 'eu' } };
    await api('POST', tenants, { metadata, spec });
    await expect.poll(host).toBe('eu');
    await signIn(context, { accessKey: account.accessKey });
    await page.goto(`/ui/tenants/${project}/dev/placement`);
    await choose(page, 'Placement policy', project);
    await choose(page, 'Standby', 'On');
    await button(page, 'Save').click();
    const placement = page.getByRole('region', { name: 'Current placement' });
    await expect(placement).toContainText('eu, us');
    expect((await api('GET', `${tenants}/dev`)).spec.standby).toBe(true);
    await expect(placement).not.toContainText('Store group');
    await expect(page.getByRole('region', { name: 'Protection' })).toContainText(/Survives\s*(The loss|No further)/);

    await button(page, 'More actions').click();
    await page.getByRole('menuitem', { name: 'Move', disabled: false }).click();
    await choose(page, 'Move to', 'ap');
    await expect(page.getByRole('dialog').getByRole('alert')).toContainText('placement policy');
    await choose(page, 'Move to', 'us');
    await button(page, 'Move').click();
    await expect(page.getByRole('region', { name: 'Host changes' })).toContainText('Move from eu to us');
    await expect(page.locator('header')).toContainText(/Connected cluster\s*us/);
    expect(await host()).toBe('us');

    await visit(page, '/failover');
    await expect(page.getByRole('region', { name: 'Events' })).toContainText(`${project}/dev: eu → us`);
    await expect(button(page, 'Start a drill')).toBeDisabled();
    await expectAccessible(page);
  } finally {
    await hanse('project', 'delete', project, '--yes');
    // The policy is in use until the tenant cluster is gone.
    await expect(() => api('DELETE', `${HANSE}/placementpolicies/${project}`)).toPass({ timeout: 90_000 });
  }
});
