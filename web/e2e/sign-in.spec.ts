import type { BrowserContext, Page } from '@playwright/test';
import { SELVES, SESSION_COOKIE, signedInUser, test, UI_HEADER } from './accounts';
import { hostilePage, leaveCanary, planAttacks, removeForgedTeams } from './attacks';
import { expect, hanse, LOFT, signIn, uniqueName } from './fixtures';
import { startProvider, startSite } from './servers';

const PASSWORD = 'correct horse battery';
const SERVERS = '/apis/hanse.dev/v1/servers';

const button = (page: Page, name: string) => page.getByRole('button', { name, exact: true });
const field = (page: Page, label: string) => page.getByLabel(label, { exact: true });

async function expectSignedIn(page: Page, user: string): Promise<void> {
  await expect(button(page, `Account: ${user}`)).toBeVisible();
  await expect(page.getByRole('status', { name: 'Connection' })).toContainText('Live');
  expect(await signedInUser(page)).toBe(user);
}

async function sessionCookie(context: BrowserContext) {
  return (await context.cookies()).find(({ name }) => name === SESSION_COOKIE);
}

/** Returns everything that scripts of the UI's origin can read from the browser's storage and history. */
async function readableState(page: Page): Promise<string> {
  const { origins } = await page.context().storageState({ indexedDB: true });
  const rest = await page.evaluate(async () => {
    const urls = Reflect.get(window, 'navigation').entries() as { url: string }[];
    return [document.cookie, { ...sessionStorage }, history.state, await caches.keys(), urls.map(({ url }) => url)];
  });
  return JSON.stringify([origins, rest]);
}

test.describe('in a form', () => {
  test.use({ signedIn: false });

  test('an access key signs in, and neither it nor the session is left for scripts @main', async ({
    page,
    account,
  }) => {
    await page.goto('/ui/tenants?q=a+b');
    await button(page, 'Use an access key').click();
    await expect(page.getByText('Your session has ended')).toBeHidden();
    await field(page, 'Access key').fill('hak1.wrong.key');
    await page.keyboard.press('Enter');
    await expect(page.getByRole('alert')).toHaveText('The access key is invalid, expired or revoked.');
    await field(page, 'Access key').fill(account.accessKey);
    await page.keyboard.press('Enter');
    await expectSignedIn(page, account.name);
    await expect(page).toHaveURL('/ui/tenants?q=a+b');

    const cookie = await sessionCookie(page.context());
    const domain = new URL(page.url()).hostname;
    expect(cookie).toMatchObject({ httpOnly: true, secure: true, sameSite: 'Strict', path: '/', domain });
    expect(cookie?.value).toMatch(/^hak1\./);
    expect(cookie?.value).not.toBe(account.accessKey);
    expect(await readableState(page)).not.toContain('hak1');
  });

  test('a user sets a password with a reset code, and signs in with it', async ({ page, account }) => {
    const code = (await hanse('user', 'reset-password', account.name)).trim();
    const submit = async (password: string, confirmation = password) => {
      await field(page, 'New password').fill(password);
      await field(page, 'Confirm password').fill(confirmation);
      await button(page, 'Set password').click();
    };
    await page.goto(`/ui/reset-password#code=${code}`);
    await expect(page).toHaveURL('/ui/reset-password');
    await submit(PASSWORD, 'another password');
    await expect(field(page, 'Confirm password')).toHaveAccessibleDescription(/do not match/);
    await submit('aaaaaaaaaaaaaa');
    await expect(field(page, 'New password')).toHaveAccessibleDescription(/too easy to guess/);
    await submit(PASSWORD);
    await button(page, `Sign in as ${account.name}`).click();
    await expectSignedIn(page, account.name);
    expect(await readableState(page)).not.toMatch(/hak1|horse/);

    await page.context().clearCookies();
    await page.goto('/ui/sign-in');
    await page.getByRole('link', { name: 'Reset password' }).click();
    await field(page, 'Reset code').fill(code);
    await submit('yet another password');
    await expect(field(page, 'Reset code')).toHaveAccessibleDescription(/already used/);

    // The destination would leave the UI, and is ignored.
    await page.goto(`/ui/sign-in?next=${encodeURIComponent('/..//evil.example/')}`);
    await field(page, 'User name or email').fill(account.name);
    await field(page, 'Password').fill('yet another password');
    await page.keyboard.press('Enter');
    await expect(page.getByRole('alert')).toContainText('the password is wrong');
    // The wrong password is selected, so typing replaces it.
    await page.keyboard.type(`${PASSWORD}\n`);
    await expectSignedIn(page, account.name);
    await expect(page).toHaveURL('/ui/');
  });
});

test.describe('with a link or a provider', () => {
  test.use({ signedIn: false });

  test('the link of `hanse ui` works once, and leaves the history @main', async ({ page }) => {
    const link = (await hanse('ui', '--no-browser')).trim();
    await page.goto(link);
    await expect(page.getByRole('status', { name: 'Connection' })).toContainText('Live');
    expect(await readableState(page)).not.toContain(link.split('#code=')[1]);

    await page.request.delete('/auth/session', { headers: UI_HEADER });
    await expect(page.getByRole('heading', { name: 'Sign in' })).toBeVisible();
    await page.goto('/ui/sign-in');
    await expect(field(page, 'Password')).toBeVisible();
    // This changes only the fragment of the open page.
    await page.goto(link);
    await expect(page.getByRole('heading', { name: 'This link is no longer valid' })).toBeVisible();
    expect(await readableState(page)).not.toContain('code=');
    expect(await signedInUser(page)).toBeUndefined();
    await button(page, 'Sign in another way').click();
    await expect(field(page, 'Password')).toBeVisible();
  });

  test('an identity provider signs in, and returns to the page', async ({ page, api, baseURL }) => {
    const name = uniqueName('session');
    const providers = '/apis/hanse.dev/v1/identityproviders';
    const provider = await startProvider(`${baseURL}/auth/${name}/callback`, { [name]: { preferred_username: name } });
    await api('POST', providers, { metadata: { name }, spec: { ...provider.spec, displayName: `<b>${name}</b>` } });
    try {
      // The provider's own pages would load a font from the internet.
      await page.route('https://fonts.googleapis.com/**', (route) => route.abort());
      for (const { spec } of (await api('GET', SERVERS)).items) {
        await expect.poll(async () => (await page.request.get(`${spec.gateway}/auth/info`)).text()).toContain(name);
      }
      await page.goto('/ui/projects?q=x');
      await page.getByRole('link', { name: `Continue with <b>${name}</b>` }).click();
      await page.getByPlaceholder('login').fill(name);
      await page.getByPlaceholder('password').fill('any');
      await button(page, 'Sign-in').click();
      await button(page, 'Continue').click();
      await expect(page).toHaveURL('/ui/projects?q=x');
      // Playwright does not intercept the target of a redirect, which therefore ignores HANSE_UI_DIST.
      if (process.env.HANSE_UI_DIST) await page.reload();
      await expectSignedIn(page, name);
      await api('DELETE', `${LOFT}/users/${name}`);
    } finally {
      provider.stop();
      await api('DELETE', `${providers}/${name}`);
    }
  });
});

test.describe('with the session of a user', () => {
  test.use({ signedIn: false });
  test.beforeEach(async ({ context, page, account }) => {
    await signIn(context, { accessKey: account.accessKey });
    await page.goto('/ui/projects');
    await expectSignedIn(page, account.name);
  });

  test('every server accepts the cookie, until the user signs out', async ({ page, api, request, account }) => {
    const { items } = await api('GET', SERVERS);
    const headers = { ...UI_HEADER, Cookie: `${SESSION_COOKIE}=${(await sessionCookie(page.context()))?.value}` };
    const ask = async (server: { spec: { gateway: string } }) =>
      (await request.post(server.spec.gateway + SELVES, { data: {}, headers })).status();
    const statuses = () => Promise.all(items.map(ask));
    await expect.poll(statuses).toEqual([201, 201, 201]);

    await button(page, `Account: ${account.name}`).click();
    await page.getByRole('menuitem', { name: 'Sign out' }).click();
    await expect(page.getByText('You are signed out.')).toBeVisible();
    expect(await sessionCookie(page.context())).toBeUndefined();
    await expect.poll(statuses).toEqual([401, 401, 401]);
  });

  test('revocation ends an open page, and signing in resumes it', async ({ page, account }) => {
    await hanse('user', 'sign-out', account.name);
    await expect(page.getByRole('alert')).toContainText('Your session has ended');
    await button(page, 'Use an access key').click();
    await field(page, 'Access key').fill(account.accessKey);
    await button(page, 'Sign in').click();
    await expectSignedIn(page, account.name);
    await expect(page).toHaveURL('/ui/projects');

    await hanse('key', 'disable', account.name);
    await expect(page.getByRole('alert')).toContainText('Your session has ended');
  });

  test('a link asks before it replaces the session, and other tabs follow', async ({ page, context, account }) => {
    const link = (await hanse('ui', '--no-browser')).trim();
    const tab = await context.newPage();
    await tab.goto(link);
    await button(tab, `Stay signed in as ${account.name}`).click();
    await expectSignedIn(tab, account.name);

    await tab.goto(link);
    await button(tab, 'Sign in with the link').click();
    await expect(tab).toHaveURL('/ui/');
    expect(await signedInUser(tab)).not.toBe(account.name);
    const label = await tab.getByRole('button', { name: /^Account: / }).getAttribute('aria-label');
    await expect(button(page, label!)).toBeVisible();
  });
});

test('another origin cannot use the session in requests or WebSockets', async ({ page, api, account, baseURL }) => {
  const visitor = await signedInUser(page);
  const plan = await planAttacks(page.request, baseURL!, account.accessKey);
  // Another port of the same host is the same site, so SameSite does not withhold the cookie.
  const site = await startSite(new URL(baseURL!).hostname, hostilePage(plan));
  const posts = (isForm: boolean) =>
    page.waitForResponse((response) => {
      const request = response.request();
      const isSimple = request.method() === 'POST' && !request.headers()['x-hanse-ui'];
      return request.url() === plan.teams && isSimple && request.isNavigationRequest() === isForm;
    });
  try {
    await leaveCanary(page);
    const handshake = page.waitForEvent('websocket').then((socket) => socket.waitForEvent('socketerror'));
    const [simple, form, socketError] = await Promise.all([posts(false), posts(true), handshake, page.goto(site.url)]);
    await expect(page.getByRole('status')).toHaveText('Succeeded: nothing');
    // Chromium does not always report the headers of a request whose response it hides from the page.
    expect(await form.request().headerValue('cookie')).toContain(SESSION_COOKIE);
    expect([simple.status(), form.status()]).toEqual([401, 401]);
    expect(socketError).toMatch(/401|authentication/i);
    expect(await signedInUser(page)).toBe(visitor);
  } finally {
    site.stop();
    expect(await removeForgedTeams(api, plan)).toEqual([]);
  }
});
