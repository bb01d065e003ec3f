// A real OpenID provider for tests: oidc-provider with its own pages, over HTTPS on loopback.
//
// The only argument is a JSON file: { cert, key, redirects, secret, accounts, conform }. The script prints
// `listening PORT`, then reads commands from standard input until it closes, and answers each with `done`:
//   rotate            replace the signing keys
//   anonymous         stop sending session IDs, so that a logout names only the user
//   accounts JSON     replace the users' claims
// Logouts are sent to an endpoint next to the client's first redirect URI. `logout told STATUS` is printed before the
// browser sees the logout complete.
import { generateKeyPairSync, randomUUID } from 'node:crypto';
import { readFileSync } from 'node:fs';
import https from 'node:https';
import path from 'node:path';
import readline from 'node:readline';
import { pathToFileURL } from 'node:url';

const modules = process.env.HANSE_OIDC_PROVIDER;
const entry = path.join(modules, 'node_modules/oidc-provider/lib/index.js');
const { default: Provider } = await import(pathToFileURL(entry).href);
const config = JSON.parse(readFileSync(process.argv[2], 'utf8'));

const jwks = () => ({
  keys: [generateKeyPairSync('rsa', { modulusLength: 2048 }), generateKeyPairSync('ec', { namedCurve: 'P-256' })].map(
    ({ privateKey }) => ({ ...privateKey.export({ format: 'jwk' }), use: 'sig', kid: randomUUID() }),
  ),
});

let sessions = true;

// Certificates of the tests come from authorities that this process does not know.
const post = (url, { method, headers, body }) =>
  new Promise((resolve, reject) => {
    const options = { method, headers: Object.fromEntries(headers), rejectUnauthorized: false };
    const request = https.request(url, options, (response) => {
      response.resume();
      console.log(`logout told ${response.statusCode}`);
      resolve({ status: response.statusCode });
    });
    request.on('error', reject);
    request.end(String(body));
  });

const make = (issuer) =>
  new Provider(issuer, {
    fetch: post,
    features: { backchannelLogout: { enabled: true } },
    jwks: jwks(),
    cookies: { keys: [randomUUID()] },
    clients: [
      {
        client_id: 'hanse',
        client_secret: config.secret,
        redirect_uris: config.redirects,
        backchannel_logout_uri: config.redirects[0].replace(/callback$/, 'backchannel-logout'),
        backchannel_logout_session_required: sessions,
      },
      {
        client_id: 'kubectl',
        application_type: 'native',
        token_endpoint_auth_method: 'none',
        redirect_uris: ['http://127.0.0.1/done'],
        id_token_signed_response_alg: 'ES256',
      },
    ],
    // By default, it lists `offline_access`, but grants it only with `prompt=consent`.
    scopes: ['openid'],
    claims: {
      openid: ['sub'],
      profile: ['preferred_username', 'name'],
      email: ['email', 'email_verified'],
      groups: ['groups'],
    },
    conformIdTokenClaims: config.conform,
    findAccount: (_ctx, id) =>
      config.accounts[id] && { accountId: id, claims: () => ({ sub: id, ...config.accounts[id] }) },
  });

let provider;
const tls = { cert: config.cert, key: config.key };
const server = https.createServer(tls, (request, response) => provider.callback()(request, response));
server.listen(0, '127.0.0.1', () => {
  const { port } = server.address();
  const issuer = `https://127.0.0.1:${port}`;
  provider = make(issuer);
  console.log(`listening ${port}`);
  readline
    .createInterface({ input: process.stdin })
    .on('line', (line) => {
      const [command, ...rest] = line.split(' ');
      if (command === 'accounts') {
        config.accounts = JSON.parse(rest.join(' '));
      } else {
        sessions = command !== 'anonymous';
        provider = make(issuer);
      }
      console.log('done');
    })
    .on('close', () => process.exit(0));
});
