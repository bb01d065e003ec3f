/** Annotation with one link on each line: `NAME=URL`, or only the URL. */
export const CUSTOM_LINKS = 'loft.sh/custom-links';

/** Maximum number of links that are shown. */
const MAX_LINKS = 20;
/** Maximum number of characters of a link's name. */
const MAX_NAME_LENGTH = 60;

export interface CustomLink {
  /** Empty if the line has only a URL. */
  name: string;
  url: string;
  host: string;
}

function parseLink(line: string): CustomLink | undefined {
  // A URL without a name can have an equals sign in its query.
  const separator = /^\s*https?:/i.test(line) ? -1 : line.indexOf('=');
  const address = line.slice(separator + 1).trim();
  if (!URL.canParse(address)) return undefined;

  // A project member writes the annotation, so it must not run a script or disguise its host.
  const { protocol, username, password, href, host } = new URL(address);
  if (!['http:', 'https:'].includes(protocol) || username || password) return undefined;

  const name = separator < 0 ? '' : line.slice(0, separator).trim();
  return { name: name.slice(0, MAX_NAME_LENGTH), url: href, host };
}

/** Returns the HTTP and HTTPS links in the text of the annotation. Other lines are left out. */
export function parseLinks(text = ''): CustomLink[] {
  const links = text.split('\n').flatMap((line) => parseLink(line) ?? []);
  return links.slice(0, MAX_LINKS);
}
