import type { Page } from '@playwright/test';
import { test as base, expect, hanse, LOFT, uniqueName } from './fixtures';

export const SESSION_COOKIE = '__Host-hanse-session';
export const SELVES = `/kubernetes/management${LOFT}/selves`;
export const UI_HEADER = { 'X-Hanse-UI': '1' };

export interface Account {
  /** Name of both the user and their access key. */
  name: string;
  accessKey: string;
}

/** Adds the fixture `account`: a new user without roles, who is deleted afterwards. */
export const test = base.extend<{ account: Account }>({
  account: async ({ api }, provide) => {
    const name = uniqueName('session');
    await api('POST', `${LOFT}/users`, { metadata: { name }, spec: {} });
    const accessKey = (await hanse('key', 'create', name, '--user', name)).trim();
    await provide({ name, accessKey });
    await api('DELETE', `${LOFT}/users/${name}`);
  },
});

/** Returns the name of the user whose session the browser has, according to the API. */
export async function signedInUser(page: Page): Promise<string | undefined> {
  const response = await page.request.post(SELVES, { data: {}, headers: UI_HEADER });
  if (response.status() === 401) return undefined;
  await expect(response).toBeOK();
  return (await response.json()).status.user.name;
}
