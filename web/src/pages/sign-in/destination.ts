/** Longest path that the gateway accepts as the page to return to after a login at an identity provider. */
const MAX_PROVIDER_PATH_LENGTH = 1024;
/** Any origin will do, because only the path of the result is used. */
const ORIGIN = 'https://hanse.invalid';
const HOME = '/ui/';

/** Returns the page to open after signing in. `next` is a path below /ui, which anyone may have put in a link. */
export function destination(next: string | undefined): string {
  if (!next?.startsWith('/')) return HOME;
  // The parser resolves dot segments, backslashes and tabs as the browser will.
  const { pathname, search } = new URL(`${ORIGIN}/ui${next}`);
  const isPage = pathname.startsWith(HOME) && !/^\/ui\/(\/|assets\/|sign-in|reset-password)/i.test(pathname);
  return isPage ? pathname + search.replaceAll('\\', '%5C') : HOME;
}

/** Returns the URL that starts a login at an identity provider and ends at `page`, a result of `destination`. */
export function providerUrl(loginUrl: string | null | undefined, loginEndpoint: string, page: string): string {
  const ui = [page, page.split('?')[0]!].find(({ length }) => length <= MAX_PROVIDER_PATH_LENGTH) ?? HOME;
  // The provider returns to the external URL, and the login must start at the same host to find its cookie there.
  const base = loginUrl?.replace(/\/login$/, '') ?? '';
  return `${base}${loginEndpoint}?${new URLSearchParams({ ui })}`;
}
