import { spawn, type ChildProcess } from 'node:child_process';
import { once } from 'node:events';
import { cpSync, existsSync, mkdtempSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import type { FullConfig } from '@playwright/test';
import { leaseAddressBlock } from './lease';

/** Loopback address block of the temporary installation. The main process leases it, and the workers inherit it. */
const BLOCK = (process.env.HANSE_LEASED_BLOCK ??= String(await leaseAddressBlock()));
export const REGIONS = ['eu', 'us', 'ap'];
export const BASE_URL = process.env.HANSE_URL ?? `https://127.${BLOCK}.0.1:8443`;
/** The only private destination that the installation's webhooks may reach. */
export const WEBHOOK_RECEIVER = new URL(`http://${new URL(BASE_URL).hostname}:9099/`);
export const BINARY = process.env.HANSE_BIN ?? 'hanse';
/** True unless HANSE_URL names an existing installation. Only a temporary one may have its regions killed. */
export const IS_TEMPORARY = process.env.HANSE_URL === undefined;

/** Flags of `hanse up`. The main journeys need neither demo data nor a control plane, which are slow to start. */
const TEST_FLAGS =
  process.env.HANSE_WEB_TIER === 'default'
    ? ['--no-tenant']
    : ['--demo', '--exec-on-host', `--allow-outbound=${WEBHOOK_RECEIVER.host}`];

async function succeed(child: ChildProcess, name: string): Promise<void> {
  const [code, signal] = await once(child, 'exit');
  if (code !== 0) throw new Error(`${name} failed (${signal ?? `exit status ${code}`})`);
}

/** Returns a function that deletes the installation. That also happens if this process dies, even from SIGKILL. */
function arrangeRemoval(directory: string): () => Promise<void> {
  // `read` returns when this process closes the pipe or ends. The shell is detached so that Ctrl-C does not reach it.
  const script = 'read -r _; "$0" down --delete >"$1/down.log" 2>&1 && rm -rf "$1"';
  const shell = spawn('sh', ['-c', script, BINARY, directory], { detached: true, stdio: ['pipe', 'ignore', 'ignore'] });
  return () => {
    shell.stdin.end();
    return succeed(shell, `hanse down, whose output is in ${directory}/down.log,`);
  };
}

function keepLogs(home: string, destination: string): void {
  for (const directory of ['log', ...REGIONS.map((region) => `regions/${region}/log`)]) {
    const source = join(home, directory);
    if (existsSync(source)) cpSync(source, join(destination, directory), { recursive: true });
  }
}

/** Playwright's global setup: starts three regions, and returns the teardown. */
export default async function start(
  { projects }: FullConfig,
  flags = TEST_FLAGS,
): Promise<(() => Promise<void>) | undefined> {
  if (!IS_TEMPORARY) return undefined;
  const directory = mkdtempSync(join(tmpdir(), 'hanse-web-'));
  const home = join(directory, 'h');
  // The workers inherit these variables.
  delete process.env.HANSE_SERVER;
  Object.assign(process.env, {
    HANSE_HOME: home,
    HANSE_CONFIG: join(directory, 'login.toml'),
    KUBECONFIG: join(directory, 'kubeconfig'),
    KUBECACHEDIR: join(directory, 'kube-cache'),
  });
  const remove = arrangeRemoval(directory);
  const tearDown = async () => {
    try {
      keepLogs(home, join(projects[0]?.outputDir ?? 'test-results', 'installation'));
    } finally {
      await remove();
    }
  };
  console.log(`Starting a temporary installation at ${BASE_URL}`);
  const args = ['up', ...flags, `--address-block=${BLOCK}`, `--regions=${REGIONS.join(',')}`];
  try {
    // Standard output has a sign-in link, which does not belong in a log. Progress goes to standard error.
    await succeed(spawn(BINARY, args, { stdio: ['ignore', 'ignore', 'inherit'] }), 'hanse up');
  } catch (error) {
    await tearDown();
    throw error;
  }
  return tearDown;
}
