import { execFileSync, spawn } from 'node:child_process';
import { once } from 'node:events';
import { appendFileSync, mkdtempSync, rmSync, writeFileSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import type { Locator } from '@playwright/test';
import { expect, LOFT, test, uniqueName } from './fixtures';

const HANSE = '/apis/hanse.dev/v1';

interface Server {
  metadata: { name: string };
  spec: { region: string };
  status: { groups?: { group: number; role: string }[] };
}

async function codeIn(dialog: Locator, label: string): Promise<string> {
  return dialog.getByRole('group', { name: label, exact: true }).innerText();
}

/** Starts an agent as the dialog describes, with its files in a temporary directory. Returns what stops it. */
function startAgent(cluster: string, joinCommand: string, token: string): () => Promise<void> {
  const directory = mkdtempSync(join(tmpdir(), 'agent-'));
  const hanse = process.env.HANSE_BIN ?? 'hanse';
  const [, ...words] = joinCommand.trim().split(/[\s\\]+/);
  const args = words.filter((word) => word !== '--install');
  writeFileSync(join(directory, `${cluster}.token`), `${token}\n`, { mode: 0o600 });
  execFileSync(hanse, [...args, '--dir', directory], { cwd: directory });
  appendFileSync(join(directory, 'agent.toml'), '\n[isolation]\nseparate_users = false\n');
  const agent = spawn(hanse, ['agent', '--config', 'agent.toml'], {
    cwd: directory,
    stdio: ['ignore', 'ignore', 'inherit'],
    env: { ...process.env, HANSE_LOG: 'error' },
  });
  const exited = once(agent, 'exit');
  return async () => {
    agent.kill('SIGKILL');
    await exited;
    rmSync(directory, { recursive: true });
  };
}

test('the regions page shows the quorum and the leaders, and sets a leader preference', async ({ page, api }) => {
  const servers: Server[] = (await api('GET', `${HANSE}/servers`)).items;
  const leader = servers.find(({ status }) => status.groups?.some((it) => it.group === 0 && it.role === 'Leader'))!;
  const { region } = leader.spec;
  await page.goto('/ui/regions');
  const picture = page.getByRole('img', { name: /^3 regions with 3 servers.*any 1 server or any 1 region/ });
  await expect(picture.getByText(/^[\d.]+ ms$/)).toHaveCount(3);
  await expect(page.getByRole('table', { name: 'Regions' }).getByRole('cell', { name: / ms$/ })).toHaveCount(6);
  const row = page.getByRole('table', { name: 'Servers' }).getByRole('row', { name: leader.metadata.name });
  await expect(row).toContainText('Management');
  const groups = page.getByRole('table', { name: 'Store groups' });
  await expect(groups.getByRole('row', { name: /^us\b/ })).toContainText(/Ready.*All regions.*us-1/);

  // The leader's own region is preferred, so that no election disturbs other journeys.
  const preference = async () => (await api('GET', `${HANSE}/regions/${region}`)).spec.leaderPreference ?? [];
  const choose = async (action: string) => {
    await page.getByRole('button', { name: 'Choose the region of the management leader' }).click();
    await page.getByRole('menuitem', { name: action }).click();
    await page.getByRole('dialog').getByRole('button', { name: action }).click();
  };
  try {
    await choose(`Prefer ${region}`);
    await expect(page.getByRole('region', { name: 'Raft leaders' })).toContainText(`Prefers ${region}`);
    expect(await preference()).toEqual(['management']);
    await choose('Clear preference');
    await expect.poll(preference).toEqual([]);
  } finally {
    await api('PATCH', `${HANSE}/regions/${region}`, { spec: { leaderPreference: null } });
  }

  await page.getByRole('button', { name: 'Add server' }).click();
  await page.getByRole('combobox', { name: 'Region' }).fill(region);
  await page.getByRole('option', { name: region }).click();
  await page.getByRole('button', { name: 'Create token' }).click();
  await expect(page.getByRole('group', { name: 'join token' })).toHaveText(/^\S{32,}$/);
  await expect(page.getByRole('group', { name: 'join command' })).toContainText(`--name ${region}-2`);
  await page.getByRole('button', { name: 'Done' }).click();

  // Every write advances the applied index, which only the watch can deliver.
  await picture.getByText(leader.metadata.name, { exact: true }).click();
  const progress = page.getByRole('table', { name: 'Raft groups' }).getByRole('row', { name: 'Management' });
  await expect(progress).toContainText('Leader');
  const before = (await progress.textContent()) ?? '';
  await api('POST', `${HANSE}/regions/${region}/jointoken`, { spec: {} });
  await expect(progress).not.toHaveText(before);
});

test('an administrator connects a cluster, and later revokes its agent and deletes it', async ({ page, api }) => {
  const name = uniqueName('fleet');
  const path = `${LOFT}/clusters/${name}`;
  let stopAgent: (() => Promise<void>) | undefined;
  const dialog = page.getByRole('dialog');
  const confirm = async (item: string, button: string) => {
    await page.getByRole('button', { name: `Actions for ${name}` }).click();
    await page.getByRole('menuitem', { name: item }).click();
    await dialog.getByLabel(`Type ${name} to confirm`).fill(name);
    await dialog.getByRole('button', { name: button }).click();
  };
  try {
    await page.goto('/ui/clusters');
    await page.getByRole('button', { name: 'Connect cluster' }).click();
    const nameField = dialog.getByRole('textbox', { name: /^Name/ });
    await nameField.fill('Not valid');
    await dialog.getByRole('combobox', { name: 'Region' }).click();
    await page.getByRole('option', { name: 'us' }).click();
    // Tenant clusters of other journeys must not be placed on it.
    await dialog.getByRole('switch', { name: 'Cordoned' }).check();
    await dialog.getByRole('button', { name: 'Create and continue' }).click();
    await expect(nameField).toHaveAccessibleDescription(/RFC 1123 label.*'123-abc'\)/);
    await nameField.fill(name);
    await dialog.getByRole('button', { name: 'Create and continue' }).click();

    await expect(dialog).toContainText(`hanse cluster add ${name} --region us`);
    await dialog.getByText('Machine', { exact: true }).click();
    await dialog.getByRole('button', { name: 'Create token' }).click();
    await expect(dialog.getByRole('status')).toHaveText('Waiting for the agent to connect.');
    stopAgent = startAgent(name, await codeIn(dialog, 'join command'), await codeIn(dialog, 'enrolment token'));
    await expect(dialog.getByRole('status')).toHaveText('The agent is connected.');
    await dialog.getByRole('button', { name: 'Done' }).click();
    await expect(page.getByRole('region', { name: 'Events' })).toContainText('AgentConnected');
    await expect.poll(async () => (await api('GET', path)).status.agentVersion).toBeTruthy();
    const { spec, status } = await api('GET', path);
    expect([spec.region, spec.unusable, status.online]).toEqual(['us', true, true]);

    await page.getByRole('navigation', { name: 'Breadcrumbs' }).getByRole('link').click();
    const row = page.getByRole('row', { name });
    for (const text of ['Connected', status.agentVersion, status.defaultKubernetesVersion, /\ds ago/]) {
      await expect(row).toContainText(text);
    }
    await confirm('Revoke agent', 'Revoke agent');
    await expect(row).toContainText('Revoked');
    await page.getByRole('button', { name: `Actions for ${name}` }).click();
    await page.getByRole('menuitem', { name: 'Uncordon' }).click();
    await expect(row).not.toContainText('Cordoned');
    await confirm('Delete', 'Delete cluster');
    await expect(row).toHaveCount(0);
    await expect(api('GET', path)).rejects.toThrow('404');
  } finally {
    await stopAgent?.();
    await api('DELETE', path).catch(() => undefined);
  }
});
