import { readFileSync } from 'node:fs';
import type { Page } from '@playwright/test';
import { expect, LOFT, test, uniqueName } from './fixtures';

const DEMO = '/ui/tenants/default/demo';
const DEMO_API = '/kubernetes/project/default/virtualcluster/demo';
const HTML = '<img src=x onerror="throw 1">';

/** Sends a request to the tenant cluster `demo`, and returns the JSON response, whatever its status. */
async function inDemo(page: Page, method: string, path: string, data?: unknown) {
  return (await page.request.fetch(DEMO_API + path, { method, data, headers: { 'X-Hanse-UI': '1' } })).json();
}

async function choose(page: Page, label: string, option: string) {
  await page.getByRole('combobox', { name: label }).click();
  await page.getByRole('option', { name: option, exact: true }).click();
}

test('a deployment appears live, and can be inspected, scaled and deleted', async ({ page }) => {
  const namespace = uniqueName('workloads');
  const deployments = `/apis/apps/v1/namespaces/${namespace}/deployments`;
  await inDemo(page, 'POST', '/api/v1/namespaces', { metadata: { name: namespace } });
  try {
    await page.goto(`${DEMO}/workloads`);
    await choose(page, 'Namespace', namespace);
    await page.getByRole('link', { name: 'Deployments' }).click();
    await expect(page.getByText(`No deployments in ${namespace}`)).toBeVisible();

    const labels = { app: 'shop' };
    const template = { metadata: { labels }, spec: { containers: [{ name: 'app', image: 'shop:1' }] } };
    const metadata = { name: 'shop', annotations: { note: HTML } };
    await inDemo(page, 'POST', deployments, { metadata, spec: { selector: { matchLabels: labels }, template } });
    await page
      .getByRole('row', { name: /shop 1\/1/ })
      .getByRole('button')
      .click();
    const drawer = page.getByRole('dialog', { name: `Deployment in ${namespace} shop` });
    await expect(drawer.getByText(`note=${HTML}`)).toBeVisible();

    await drawer.getByRole('button', { name: 'Scale' }).click();
    await page.getByLabel('Replicas').fill('2');
    await page.keyboard.press('Enter');
    await expect(drawer.getByRole('row', { name: /^shop-.* Running/ })).toHaveCount(2);
    expect((await inDemo(page, 'GET', `${deployments}/shop`)).spec.replicas).toBe(2);

    await drawer.getByRole('tab', { name: 'Events' }).click();
    await expect(drawer.getByText(/Scaled up replica set shop-\w+ from 1 to 2/)).toBeVisible();
    await drawer.getByRole('tab', { name: 'YAML' }).click();
    await expect(drawer.getByRole('textbox', { name: 'YAML' })).toContainText('replicas: 2');

    await drawer.getByRole('button', { name: 'Delete' }).click();
    await page.getByRole('dialog', { name: 'Delete Deployment shop?' }).getByRole('button', { name: 'Delete' }).click();
    await expect(page.getByText(`No deployments in ${namespace}`)).toBeVisible();
    expect((await inDemo(page, 'GET', `${deployments}/shop`)).code).toBe(404);

    const secret = { metadata: { name: 'token' }, data: { key: 'c2VjcmV0' } };
    await inDemo(page, 'POST', `/api/v1/namespaces/${namespace}/secrets`, secret);
    await page.getByRole('combobox', { name: 'Other kinds' }).fill('Secret');
    await page.getByRole('option', { name: 'Secret', exact: true }).click();
    await page.getByRole('button', { name: 'token', exact: true }).click();
    await page.getByRole('tab', { name: 'YAML' }).click();
    await expect(page.getByRole('textbox', { name: 'YAML' })).toContainText('key: (hidden)');
    await page.getByRole('switch', { name: 'Show the values' }).check();
    await expect(page.getByRole('textbox', { name: 'YAML' })).toContainText('key: c2VjcmV0');
  } finally {
    await inDemo(page, 'DELETE', `/api/v1/namespaces/${namespace}`);
  }
});

test('a pod has a log and a terminal, within the Content Security Policy', async ({ page }) => {
  await page.addInitScript(`addEventListener('securitypolicyviolation', (event) => {
    throw new Error('the policy blocked ' + event.effectiveDirective + ' ' + event.blockedURI);
  })`);
  const response = await page.goto(`${DEMO}/workloads?namespace=default&q=cache`);
  expect(response?.headers()['content-security-policy']).toContain("default-src 'none'");
  await expect(page.getByText('The nodes of this tenant cluster are simulated')).toBeVisible();
  await expect(page.getByRole('img', { name: 'Simulated nodes' })).toBeVisible();
  await page.getByRole('button', { name: /^Actions for cache-/ }).click();
  await page.getByRole('menuitem', { name: 'Logs' }).click();
  await expect(page.getByRole('log')).toContainText('This pod is simulated');
  await page.getByRole('searchbox', { name: 'Search the log' }).fill('real nodes');
  await expect(page.getByRole('log')).not.toContainText('This pod is simulated');
  const download = page.waitForEvent('download');
  await page.getByRole('button', { name: 'Download these lines' }).click();
  expect(readFileSync(await (await download).path(), 'utf8')).toBe('Give the tenant real nodes to run containers.\n');

  await page.getByRole('tab', { name: 'Terminal' }).click();
  await page.getByRole('button', { name: 'Start a shell' }).click();
  const terminal = page.getByRole('group', { name: 'Terminal' });
  const run = async (line: string) => {
    await page.keyboard.insertText(line);
    await page.keyboard.press('Enter');
  };
  await expect(terminal.getByRole('textbox')).toBeFocused();
  // The escape sequence asks for two billion repetitions.
  await run(String.raw`kept=$((6 * 7)); printf 'x\033[2000000000b'; echo "answer $kept, $(stty size) cells"`);
  await expect(terminal).toContainText(/answer 42, \d\d 1\d\d cells/);

  // The shell outlives a look at another view, and takes the keys that would otherwise go to the drawer.
  await page.getByRole('tab', { name: 'Overview' }).click();
  await page.getByRole('tab', { name: 'Terminal' }).click();
  await terminal.click();
  await run('echo "reading $kept"; head -n 1 | od -An -c; exit $kept');
  await expect(terminal).toContainText('reading 42');
  for (const key of ['Escape', 'Tab', 'Enter']) await page.keyboard.press(key);
  await expect(page.getByText('The shell exited with code 42.')).toBeVisible();
});

test('the control plane log follows new lines', async ({ page }) => {
  const name = uniqueName('workloads');
  await page.goto(`${DEMO}/logs?find=${name}`);
  await choose(page, 'Component', 'Controller manager');
  await expect(page.getByText('Following', { exact: true })).toBeVisible();
  await inDemo(page, 'POST', '/api/v1/namespaces', { metadata: { name } });
  await inDemo(page, 'DELETE', `/api/v1/namespaces/${name}`);
  await expect(page.getByRole('log')).toContainText(`namespace="${name}"`);
});

test('the tabs of a sleeping tenant cluster do not wake it', async ({ page, api }) => {
  const requests: string[] = [];
  page.on('request', (request) => requests.push(request.url()));
  await page.goto('/ui/tenants/ci/load-test');
  await expect(page.getByLabel('Key figures')).toContainText(/Pods – Asleep.*Cost \$/);
  await page.getByRole('link', { name: 'Workloads', exact: true }).click();
  await expect(page.getByRole('button', { name: 'Wake up to see workloads' })).toBeVisible();
  await page.getByRole('link', { name: 'Logs', exact: true }).click();
  await expect(page.getByRole('button', { name: 'Wake up to see logs' })).toBeVisible();
  expect(requests.filter((url) => /virtualcluster\/|load-test\/log\b/.test(url))).toEqual([]);
  expect((await api('GET', `${LOFT}/namespaces/p-ci/virtualclusterinstances/load-test`)).status.phase).toBe('Sleeping');
});

test('whatever a hostile tenant cluster returns is shown as text', async ({ page }) => {
  const junk = { toString: 1, length: 1e9 };
  const metadata = { name: 'evil', namespace: 'a', labels: { [HTML]: junk }, ownerReferences: [null, { name: '..' }] };
  const pod = { metadata, spec: { containers: [{ name: 'c', image: HTML }, junk] }, status: { conditions: [junk, 7] } };
  const rows = [{ object: pod, cells: [HTML, junk] }, { object: { metadata: { name: '..', namespace: 'a' } } }, null];
  const table = { kind: 'Table', columnDefinitions: [{ name: 'Status' }, { name: 'Node' }, junk], rows };
  const log = Array.from({ length: 30_000 }, (_, line) => `\u001b[31m${HTML} ${line}\n`).join('');
  await page.route(`**${DEMO_API}/api/v1/**`, (route) => {
    if (route.request().url().includes('/log?')) return route.fulfill({ body: log });
    return route.fulfill({ json: route.request().headers().accept?.includes('as=Table') ? table : { items: [pod] } });
  });
  const failed = { metadata: { name: HTML }, status: { phase: 'Failed', message: HTML } };
  await page.route(`**${DEMO_API}/api/v1/pods?*Succeeded*`, (route) =>
    route.fulfill({ json: { items: [pod, null, ...Array.from({ length: 5000 }, () => failed)] } }),
  );
  await page.goto(DEMO);
  const problems = page.getByRole('region', { name: 'Problems' });
  await expect(problems).toContainText(`Pod ${HTML} has failed`);
  await expect(problems).toContainText('Only the first 500 pods are counted.');
  await page.goto(`${DEMO}/workloads`);
  await expect(page.getByRole('cell', { name: HTML })).toBeVisible();
  await page.getByRole('button', { name: '..', exact: true }).click();
  await expect(page.getByText('This is not a valid name')).toBeVisible();
  await page.goBack();
  await page.getByRole('button', { name: 'evil', exact: true }).click();
  await expect(page.getByRole('region', { name: 'Containers' })).toContainText(HTML);
  await page.getByRole('tab', { name: 'Logs' }).click();
  await expect(page.getByText(`${HTML} 29999`)).toBeInViewport();
  await expect(page.getByText('20,000 lines, older ones were dropped')).toBeVisible();
  await page.getByRole('log').hover();
  await page.mouse.wheel(0, -3000);
  await page.getByRole('button', { name: 'Jump to the end' }).click();
  await expect(page.getByText(`${HTML} 29999`)).toBeInViewport();
});
