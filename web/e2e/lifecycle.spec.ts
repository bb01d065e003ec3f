import { execFile } from 'node:child_process';
import { homedir } from 'node:os';
import { delimiter, join } from 'node:path';
import { promisify } from 'node:util';
import type { Page } from '@playwright/test';
import { expect, LOFT, test, uniqueName } from './fixtures';

const PASSWORD = 'a long enough password';
/** Time in which a control plane starts, on a busy machine. */
const START = { timeout: 120_000 };

const project = uniqueName('shop');
const template = uniqueName('workshop');
const user = uniqueName('maya');
const TENANT = `${LOFT}/namespaces/p-${project}/virtualclusterinstances/dev`;

test.afterEach(async ({ api }) => {
  // A failed run leaves only some of these behind. The project takes its tenant cluster with it.
  const paths = [`projects/${project}`, `virtualclustertemplates/${template}`, `users/${user}`];
  await Promise.allSettled(paths.map((path) => api('DELETE', `${LOFT}/${path}`)));
});

/** Runs the kubectl that `cargo xtask kube-tools` installs, or else the one on the path, and returns its output. */
async function kubectl(kubeconfig: string, ...args: string[]): Promise<string> {
  const cache = process.env.XDG_CACHE_HOME || join(homedir(), '.cache');
  const tools = process.env.HANSE_KUBE_TOOLS || join(cache, 'hanse/kube-tools/current');
  const env = { ...process.env, PATH: join(tools, 'bin') + delimiter + process.env.PATH };
  const flags = ['--kubeconfig', kubeconfig, '--request-timeout=30s'];
  return (await promisify(execFile)('kubectl', [...flags, ...args], { env })).stdout;
}

const button = (page: Page, name: string) => page.getByRole('button', { name, exact: true });
const textbox = (page: Page, name: string) => page.getByRole('textbox', { name, exact: true });
const heading = (page: Page, name: string) => page.getByRole('heading', { name, exact: true });

function press(page: Page, name: string) {
  return page.getByRole('dialog').getByRole('button', { name, exact: true }).click();
}

function open(page: Page, name: string) {
  return page.getByRole('navigation').getByRole('link', { name, exact: true }).first().click();
}

async function writeTemplate(page: Page) {
  await open(page, 'Templates');
  await button(page, 'Create template').click();
  await textbox(page, 'Name').fill(template);
  const values = 'policies:\n  resourceQuota:\n    enabled: true\n    quota:\n      count/pods: "{{ .Values.pods }}"\n';
  await textbox(page, 'vcluster.yaml').fill(values);
  await page.getByRole('dialog').getByText('Parameters (0)').click();
  await press(page, 'Add parameter');
  await textbox(page, 'Variable').fill('pods');
  await page.getByRole('dialog').getByLabel('Required').check();
  await press(page, 'Create');
  await expect(heading(page, template)).toBeVisible();
}

/** Creates the user, and returns the link with which they choose a password. */
async function inviteUser(page: Page): Promise<string> {
  await open(page, 'Users');
  await button(page, 'Create user').click();
  await textbox(page, 'Name').fill(user);
  await press(page, 'Create');
  const link = await page.getByRole('group', { name: 'link', exact: true }).innerText();
  await press(page, 'Done');
  return link;
}

async function setUpProject(page: Page) {
  await open(page, 'Projects');
  await button(page, 'Create project').click();
  await textbox(page, 'Name').fill(project);
  await page.getByRole('switch', { name: 'Require a template' }).check();
  await page.getByRole('switch', { name: 'Allow all templates' }).uncheck();
  await page.getByRole('combobox', { name: 'Allowed templates' }).fill(template);
  await page.keyboard.press('Enter');
  await press(page, 'Create');
  await expect(heading(page, project)).toBeVisible();
  await button(page, 'Add member').click();
  await page.getByRole('combobox', { name: 'User or team' }).fill(user);
  await page.getByRole('option', { name: user }).click();
  await press(page, 'Add');
  await expect(page.getByRole('row', { name: user })).toBeVisible();
}

async function signInAsUser(page: Page, link: string) {
  await button(page, 'Account: admin').click();
  await page.getByRole('menuitem', { name: 'Sign out' }).click();
  await expect(page).toHaveURL(/\/ui\/sign-in/);
  await page.goto(link);
  await page.getByLabel('New password', { exact: true }).fill(PASSWORD);
  await page.getByLabel('Confirm password', { exact: true }).fill(PASSWORD);
  await button(page, 'Set password').click();
  await expect(button(page, `Sign in as ${user}`)).toBeVisible();
  await page.goto('/ui/sign-in?next=/tenants');
  await page.getByLabel('User name or email').fill(user);
  await page.getByLabel('Password', { exact: true }).fill(PASSWORD);
  await page.keyboard.press('Enter');
  await expect(button(page, `Account: ${user}`)).toBeVisible();
}

async function createTenant(page: Page) {
  await expect(page.getByText('No tenant clusters yet')).toBeVisible();
  await button(page, 'Create tenant cluster').first().click();
  await expect(page.getByRole('radio', { name: template })).toBeChecked();
  await expect(page.getByRole('radio', { name: 'No template' })).toBeDisabled();
  await button(page, 'Continue').click();

  await expect(textbox(page, 'pods')).toBeFocused();
  await button(page, 'Continue').click();
  await expect(textbox(page, 'pods')).toHaveAccessibleDescription(/A value is required/);
  await textbox(page, 'pods').fill('17');
  await button(page, 'Continue').click();

  await textbox(page, 'Name').fill('Not-Valid');
  await expect(textbox(page, 'Name')).toHaveAttribute('aria-invalid', 'true');
  await textbox(page, 'Name').fill('dev');
  await expect(textbox(page, 'Computed vcluster.yaml')).toContainText('count/pods: "17"');
  await expect(page.getByRole('combobox', { name: 'Owner' })).toBeDisabled();
  await page.getByRole('combobox', { name: 'Placement' }).click();
  await page.getByRole('option', { name: 'Region us' }).click();
  await button(page, 'Create tenant cluster').click();

  await expect(page.getByRole('list', { name: 'Progress' })).toContainText('Placed on cluster us');
  await expect(heading(page, 'dev is ready')).toBeVisible(START);
}

async function deleteAndRestore(page: Page) {
  await button(page, 'Actions for dev').click();
  await page.getByRole('menuitem', { name: 'Delete' }).click();
  await page.getByLabel('Type dev to confirm').fill('dev');
  await press(page, 'Delete');
  await expect(page.getByText('No tenant clusters yet')).toBeVisible(START);
  await button(page, 'Recently deleted').click();
  await press(page, 'Restore');
  await page.getByRole('dialog', { name: 'Restore dev?' }).getByRole('button', { name: 'Restore' }).click();
  await expect(page.getByText('Restored dev.')).toBeVisible();
}

test('an administrator sets up a project, and its new member creates, uses, sleeps and wakes a tenant cluster', async ({
  page,
  api,
}) => {
  test.setTimeout(480_000);
  const phase = async () => (await api('GET', TENANT)).status.phase;
  const kubeconfig = test.info().outputPath('kubeconfig');

  await page.goto('/ui/tenants');
  await test.step('write a template', () => writeTemplate(page));
  const link = await test.step('invite a user', () => inviteUser(page));
  await test.step('set up a project', () => setUpProject(page));
  await test.step('sign in as the user', () => signInAsUser(page, link));
  await test.step('create a tenant cluster', () => createTenant(page));
  expect((await api('GET', TENANT)).spec).toMatchObject({
    owner: { user },
    templateRef: { name: template, version: '1.0.0' },
    clusterRef: { cluster: 'us' },
  });

  await test.step('connect with kubectl', async () => {
    await page.getByRole('link', { name: 'Connect', exact: true }).click();
    const [download] = await Promise.all([page.waitForEvent('download'), press(page, 'Download kubeconfig')]);
    await download.saveAs(kubeconfig);
    await press(page, 'Close');
    expect(await kubectl(kubeconfig, 'auth', 'whoami')).toContain(user);
    await kubectl(kubeconfig, 'create', 'configmap', 'note', '--from-literal=text=still here');
  });

  await test.step('sleep', async () => {
    await button(page, 'Sleep').click();
    await page.getByRole('radio', { name: 'Until someone wakes it' }).check();
    await press(page, 'Sleep');
    await expect(button(page, 'Wake up').first()).toBeVisible();
    await expect.poll(phase).toBe('Sleeping');
    await expect(kubectl(kubeconfig, 'get', 'configmap', 'note')).rejects.toThrow(/sleep/i);
  });

  await test.step('wake from the table', async () => {
    await open(page, 'Tenant clusters');
    const row = page.getByRole('row', { name: project });
    await expect(row).toContainText('Sleeping');
    await button(page, 'Actions for dev').click();
    await page.getByRole('menuitem', { name: 'Wake up' }).click();
    await expect(row).toContainText('Ready', START);
    expect(await kubectl(kubeconfig, 'get', 'configmap', 'note', '-o', 'jsonpath={.data.text}')).toBe('still here');
  });

  const { uid } = (await api('GET', TENANT)).metadata;
  await test.step('delete and restore', () => deleteAndRestore(page));
  expect((await api('GET', TENANT)).metadata.uid).toBe(uid);
});
