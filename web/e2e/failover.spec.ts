import type { Page } from '@playwright/test';
import { expect, hanse, LOFT, test as base, uniqueName, type Api } from './fixtures';
import { IS_TEMPORARY, REGIONS } from './installation';
import { connectionStatus, visit } from './visit';

interface Regions {
  kill(region: string): Promise<void>;
  /** Starts the killed regions again. */
  restore(): Promise<void>;
}

const test = base.extend<{ regions: Regions }>({
  // It depends on `page` so that the regions are back before the page's session is ended.
  regions: [
    async ({ page: _page }, provide) => {
      if (!IS_TEMPORARY) throw new Error('these tests kill regions, so they never run against HANSE_URL');
      const killed: string[] = [];
      const restore = async () => {
        for (const region of killed.splice(0)) await hanse('start', region);
      };
      const kill = async (region: string) => {
        killed.push(region);
        await hanse('kill', region);
      };
      await provide({ kill, restore });
      await restore();
    },
    { timeout: 300_000 },
  ],
});

/** What the page said about its connection at one moment. */
interface Claim {
  status: string;
  banner?: string;
}

/** Records every change of the indicator and the banner, however brief. Reading the record fails after a reload. */
async function recordClaims(page: Page): Promise<() => Promise<Claim[]>> {
  const record = await connectionStatus(page).evaluateHandle((indicator) => {
    const claims: Claim[] = [];
    new MutationObserver(() => {
      const banner = document.querySelector('main > [role=alert]')?.textContent ?? undefined;
      const status = indicator.textContent ?? '';
      if (status !== claims.at(-1)?.status || banner !== claims.at(-1)?.banner) claims.push({ status, banner });
    }).observe(document.body, { subtree: true, childList: true, characterData: true });
    return claims;
  });
  return () => record.jsonValue();
}

/** Returns the claims to be live since the first one whose status starts with `label`. */
function liveSince(claims: Claim[], label: string): Claim[] {
  const start = claims.findIndex(({ status }) => status.startsWith(label));
  expect(start, `${label} among ${JSON.stringify(claims)}`).not.toBe(-1);
  return claims.slice(start).filter(({ status }) => status.startsWith('Live'));
}

/** Opens the list of projects with a new one in it, and returns that project and the server that serves the page. */
async function openProjects(page: Page, api: Api) {
  const name = uniqueName('failover');
  await api('POST', `${LOFT}/projects`, { metadata: { name }, spec: { displayName: `${name} before` } });
  await visit(page, '/projects');
  await expect(page.getByText(`${name} before`)).toBeVisible();
  const [, server, region = ''] = /via ((\w+)-\d+)/.exec((await connectionStatus(page).textContent()) ?? '') ?? [];
  expect(REGIONS).toContain(region);
  const change = { spec: { displayName: `${name} after` } };
  // A write fails until the remaining servers have elected a leader.
  const rename = () => expect(() => api('PATCH', `${LOFT}/projects/${name}`, change)).toPass({ timeout: 90_000 });
  return { server, region, rename, renamed: page.getByText(change.spec.displayName) };
}

test('a page whose region is killed says so, and catches up through another @main', async ({ page, api, regions }) => {
  const { server, region, rename, renamed } = await openProjects(page, api);
  const claims = await recordClaims(page);
  // The page would reconnect within a second. Refusing new requests prolongs the outage; open streams are unaffected.
  await page.route('**', (route) => route.abort('connectionrefused'));
  await regions.kill(region);
  await expect(page.getByRole('alert')).toContainText(`The connection to server ${server} was lost`);
  await rename();
  await expect(connectionStatus(page)).toHaveText('Reconnecting');
  await expect(renamed).toBeHidden();
  expect(liveSince(await claims(), 'Reconnecting')).toEqual([]);

  await page.unrouteAll();
  await expect(renamed).toBeVisible();
  await expect(connectionStatus(page)).toHaveText(new RegExp(`^Live\\s*via (?!${server})`));
  await expect(page.getByRole('alert')).toBeHidden();
  expect(liveSince(await claims(), 'Reconnecting').filter(({ status }) => status.endsWith(`${server}`))).toEqual([]);

  await page.getByRole('link', { name: 'Overview', exact: true }).click();
  const attention = page.getByRole('main').getByRole('region').first();
  await expect(attention).toHaveAccessibleName('Needs attention');
  await expect(attention).toContainText(
    new RegExp(`Region ${region} is (down|cut off).*hanse region replace ${region}`),
  );
  await page.getByRole('link', { name: 'Load', exact: true }).click();
  await expect(page.getByText(`Server ${server} does not respond, so its requests are missing`)).toBeVisible();
});

test('a page whose server has lost its quorum is stale until the quorum returns', async ({ page, api, regions }) => {
  const { server, region, rename, renamed } = await openProjects(page, api);
  const claims = await recordClaims(page);
  for (const other of REGIONS) if (other !== region) await regions.kill(other);
  // The server stops serving after 30 seconds, and the page then says "Reconnecting". The record cannot miss a state.
  await expect.poll(claims).toContainEqual({
    status: expect.stringMatching(/^Stale/),
    banner: expect.stringMatching(`Server ${server} has no contact with a quorum.*shows data from`),
  });
  // The first kill may have caused an election, which is a short loss of the quorum, so only the end counts.
  await expect(connectionStatus(page)).toHaveText(/^(Stale|Reconnecting)/);
  await expect(page.getByRole('alert')).toBeVisible();

  await regions.restore();
  await rename();
  await expect(renamed).toBeVisible();
  await expect(connectionStatus(page)).toHaveText(/^Live/);
  await expect(page.getByRole('alert')).toBeHidden();
});
