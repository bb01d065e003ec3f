import { execFileSync, spawn } from 'node:child_process';
import { once } from 'node:events';
import { existsSync, writeFileSync } from 'node:fs';
import { createServer } from 'node:https';
import type { AddressInfo } from 'node:net';
import { homedir } from 'node:os';
import { join } from 'node:path';
import { createInterface } from 'node:readline';
import { test } from './fixtures';

/** The real OpenID provider that the gateway's tests use. */
const PROVIDER = join(import.meta.dirname, '../../gateway/tests/oidc-provider/provider.mjs');

/** Returns a new key and a self-signed certificate for an IP address. */
function certificate(address: string): { key: string; cert: string } {
  const args = `req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -days 1 -subj /CN=test -keyout -
    -addext subjectAltName=IP:${address} -addext basicConstraints=critical,CA:FALSE`;
  const pem = execFileSync('openssl', args.split(/\s+/), { encoding: 'utf8', stdio: 'pipe' });
  const start = pem.indexOf('-----BEGIN CERTIFICATE');
  return { key: pem.slice(0, start), cert: pem.slice(start) };
}

/** Serves one page over HTTPS at a free port of an address. */
export async function startSite(address: string, html: string) {
  const server = createServer(certificate(address), (_, response) => {
    response.writeHead(200, { 'content-type': 'text/html' }).end(html);
  });
  await once(server.listen(0, address), 'listening');
  const url = `https://${address}:${(server.address() as AddressInfo).port}/`;
  return { url, stop: () => server.close().closeAllConnections() };
}

/** Starts an OpenID provider with these claims by account name. `spec` belongs in an IdentityProvider. */
export async function startProvider(redirect: string, accounts: Record<string, object>) {
  const modules = join(process.env.XDG_CACHE_HOME || join(homedir(), '.cache'), 'hanse/oidc-provider/current');
  if (!existsSync(modules)) throw new Error('the OpenID provider is not installed; run `cargo xtask test-tools`');
  const tls = certificate('127.0.0.1');
  const secret = crypto.randomUUID();
  const file = test.info().outputPath('provider.json');
  writeFileSync(file, JSON.stringify({ ...tls, secret, accounts, redirects: [redirect], conform: true }));
  // The provider ends when its input closes, so it never outlives this process.
  const child = spawn(process.execPath, [PROVIDER, file], {
    env: { ...process.env, HANSE_OIDC_PROVIDER: modules },
    stdio: ['pipe', 'pipe', 'ignore'],
  });
  for await (const line of createInterface({ input: child.stdout })) {
    const port = /^listening (\d+)$/.exec(line)?.[1];
    if (!port) continue;
    const issuerUrl = `https://127.0.0.1:${port}`;
    const spec = { issuerUrl, clientId: 'hanse', clientSecret: secret, caCertificates: tls.cert };
    return { spec, stop: () => child.stdin.end() };
  }
  throw new Error('the OpenID provider ended before it listened');
}
