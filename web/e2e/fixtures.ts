import { execFile } from 'node:child_process';
import { existsSync, readFileSync } from 'node:fs';
import { join } from 'node:path';
import { promisify } from 'node:util';
import { test as base, expect, type BrowserContext } from '@playwright/test';
import { BINARY } from './installation';

export { expect };

/** Path of the `management.loft.sh` API group, below the management API. */
export const LOFT = '/apis/management.loft.sh/v1';

/** Returns a name that no other test or run uses. */
export function uniqueName(prefix: string): string {
  return `${prefix}-${Math.random().toString(36).slice(2, 7)}`;
}

function adminKey(): string {
  const key = /access_key = "(.+)"/.exec(readFileSync(process.env.HANSE_CONFIG ?? '', 'utf8'))?.[1];
  if (!key) throw new Error('HANSE_CONFIG must name the login file of an administrator');
  return key;
}

/** Runs the CLI as an administrator and returns its standard output. */
export async function hanse(...args: string[]): Promise<string> {
  return (await promisify(execFile)(BINARY, args)).stdout;
}

/** Serves the UI from the directory in HANSE_UI_DIST, if set, so that a change needs no new server binary. */
async function serveLocalBuild(context: BrowserContext): Promise<void> {
  const dist = process.env.HANSE_UI_DIST;
  if (!dist) return;
  // Chromium takes a page from a route for a public one, and would block its WebSockets to a loopback address.
  await context.grantPermissions(['local-network-access']);
  await context.route(
    (url) => url.pathname.startsWith('/ui/'),
    async (route) => {
      const file = join(dist, new URL(route.request().url()).pathname.slice('/ui/'.length));
      if (/\.\w+$/.test(file) && existsSync(file)) return route.fulfill({ path: file });
      const policy = (await route.fetch()).headers()['content-security-policy'];
      return route.fulfill({
        path: join(dist, 'index.html'),
        headers: policy ? { 'content-security-policy': policy } : {},
      });
    },
  );
}

/** Adds the uncaught errors of all pages, and the UI's violations of its Content Security Policy, to `problems`. */
async function recordProblems(context: BrowserContext, problems: string[]): Promise<void> {
  context.on('weberror', (error) => problems.push(error.error().stack || String(error.error())));
  await context.exposeFunction('reportViolation', (text: string) => void problems.push(text));
  await context.addInitScript(() => {
    if (!location.pathname.startsWith('/ui/')) return;
    addEventListener('securitypolicyviolation', ({ effectiveDirective, blockedURI }) =>
      Reflect.get(window, 'reportViolation')(`CSP ${effectiveDirective} blocked ${blockedURI}`),
    );
  });
}

/** Replaces the context's session with one for these credentials. */
export async function signIn(
  context: BrowserContext,
  credentials: { accessKey: string } | { username: string; password: string },
) {
  const response = await context.request.post('/auth/session', { data: credentials, headers: { 'X-Hanse-UI': '1' } });
  expect(response.status(), await response.text()).toBe(200);
}

/** Sends a request to the management API as an administrator, and returns the JSON response. Throws if it fails. */
// oxlint-disable-next-line no-explicit-any -- Tests inspect responses of every kind.
export type Api = (method: string, path: string, body?: unknown) => Promise<any>;

interface Fixtures {
  /** Whether `page` starts signed in as an administrator. Change it with `test.use({ signedIn: false })`. */
  signedIn: boolean;
  api: Api;
  /** Uncaught errors and CSP violations so far. A test fails if any remain, so it must remove those it provokes. */
  problems: string[];
}

export const test = base.extend<Fixtures>({
  signedIn: [true, { option: true }],
  // oxlint-disable-next-line no-empty-pattern -- Playwright reads a fixture's dependencies from this pattern.
  problems: async ({}, provide) => {
    const problems: string[] = [];
    await provide(problems);
    expect(problems, 'uncaught errors and CSP violations').toEqual([]);
  },
  context: async ({ context, request, signedIn, problems }, provide) => {
    await serveLocalBuild(context);
    await recordProblems(context, problems);
    if (signedIn) await signIn(context, { accessKey: adminKey() });
    await provide(context);
    await context.unrouteAll({ behavior: 'ignoreErrors' });
    // Sessions count against their user's quota. The context closes first, or its pages would react to the sign-out.
    // Closing a page by itself can hang if it is navigating, as it does after a test has deleted its user.
    const cookies = (await context.cookies()).map(({ name, value }) => `${name}=${value}`);
    await context.close();
    const headers = { 'X-Hanse-UI': '1', Cookie: cookies.join('; ') };
    await request.delete('/auth/session', { headers, maxRetries: 2 });
  },
  api: async ({ request }, provide) => {
    await provide(async (method, path, data) => {
      const type = method === 'PATCH' ? 'application/merge-patch+json' : 'application/json';
      const headers = { Authorization: `Bearer ${adminKey()}`, 'Content-Type': type };
      const response = await request.fetch(`/kubernetes/management${path}`, { method, headers, data });
      if (!response.ok()) throw new Error(`${method} ${path}: ${response.status()} ${await response.text()}`);
      return response.json();
    });
  },
});
