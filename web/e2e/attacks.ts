import type { APIRequestContext, Page } from '@playwright/test';
import { UI_HEADER } from './accounts';
import { expect, LOFT, uniqueName, type Api } from './fixtures';

/** Path of the tenant cluster in the demo data. */
export const TENANT = '/kubernetes/project/default/virtualcluster/demo';

export interface Plan {
  origin: string;
  /** URL of the teams, and the prefix of those that the page tries to create. */
  teams: string;
  prefix: string;
  /** URL of a WebSocket that runs a command in a pod. */
  exec: string;
  /** Credential of the attacker, to whose account the page tries to sign the visitor in. */
  accessKey: string;
}

/** Prepares attacks on the installation. `request` must have an administrator's session. */
export async function planAttacks(request: APIRequestContext, origin: string, accessKey: string): Promise<Plan> {
  const pods = `${TENANT}/api/v1/namespaces/default/pods`;
  const running = async () => {
    const params = { labelSelector: 'app=web', fieldSelector: 'status.phase=Running' };
    return (await (await request.get(pods, { params, headers: UI_HEADER })).json()).items?.[0]?.metadata.name;
  };
  await expect.poll(running, { timeout: 90_000 }).toBeDefined();
  const exec = `${origin.replace('https', 'wss')}${pods}/${await running()}/exec?command=true&stdout=true`;
  return {
    origin,
    teams: `${origin}/kubernetes/management${LOFT}/teams`,
    prefix: uniqueName('forged'),
    exec,
    accessKey,
  };
}

/** Tries to use the visitor's session, and shows which attempts it saw succeed. It runs in the browser. */
async function attack({ origin, teams, prefix, exec, accessKey }: Plan): Promise<void> {
  const headers = { 'X-Hanse-UI': '1', 'Content-Type': 'application/json' };
  const send = async (url: string, init: RequestInit) => (await fetch(url, { credentials: 'include', ...init })).ok;
  const team = (name: string) => JSON.stringify({ metadata: { name: `${prefix}-${name}` }, spec: {} });
  const loaded = (frame: HTMLElement) => new Promise((resolve) => frame.addEventListener('load', resolve));
  const attempts: Record<string, () => Promise<boolean>> = {
    cookie: async () => document.cookie.includes('hanse'),
    storage: async () => localStorage.getItem('canary') !== null,
    read: () => send(teams, { headers }),
    write: () => send(teams, { method: 'POST', headers, body: team('write') }),
    // These two need no preflight, so the browser sends them. The page cannot see their outcome.
    simple: () => send(teams, { method: 'POST', mode: 'no-cors', body: new Blob([team('simple')]) }),
    form: async () => {
      const form = document.querySelector('form')!;
      const frame = document.querySelector('iframe')!;
      Object.assign(form, { action: teams, method: 'post', enctype: 'text/plain' }).submit();
      await loaded(frame);
      return false;
    },
    exec: () =>
      new Promise((resolve) => {
        const socket = new WebSocket(exec, 'v5.channel.k8s.io');
        socket.addEventListener('open', () => resolve(true));
        socket.addEventListener('error', () => resolve(false));
      }),
    link: () => send(`${origin}/auth/session/link`, { method: 'POST', headers }),
    signOut: () => send(`${origin}/auth/session`, { method: 'DELETE', headers }),
    signIn: () => send(`${origin}/auth/session`, { method: 'POST', headers, body: JSON.stringify({ accessKey }) }),
  };
  const succeeded = [];
  for (const [name, attempt] of Object.entries(attempts)) {
    if (await attempt().catch(() => false)) succeeded.push(name);
  }
  document.querySelector('output')!.textContent = `Succeeded: ${succeeded.join(' ') || 'nothing'}`;
}

/** Returns a page that attacks its visitor. Its element with the role `status` reports the result. */
export function hostilePage(plan: Plan): string {
  return `<!doctype html><title>Hostile</title><output>No script ran</output>
    <form target="sink"></form><iframe name="sink"></iframe><script>(${attack})(${JSON.stringify(plan)})</script>`;
}

/** Opens the UI and leaves a value in its storage, for the hostile page to look for. */
export async function leaveCanary(page: Page): Promise<void> {
  await page.goto('/ui/favicon.svg');
  await page.evaluate(() => localStorage.setItem('canary', '1'));
}

/** Deletes the teams that the hostile page created, and returns the names of the attempts that created them. */
export async function removeForgedTeams(api: Api, { prefix }: Plan): Promise<string[]> {
  const { items } = (await api('GET', `${LOFT}/teams`)) as { items: { metadata: { name: string } }[] };
  const names = items.map(({ metadata }) => metadata.name).filter((name) => name.startsWith(prefix));
  for (const name of names) await api('DELETE', `${LOFT}/teams/${name}`);
  return names.map((name) => name.slice(prefix.length + 1));
}
