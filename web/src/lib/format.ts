const UNITS = [
  ['y', 365 * 86_400],
  ['d', 86_400],
  ['h', 3600],
  ['m', 60],
] as const;

/** Formats seconds in the largest unit that fits, as kubectl does: `45s`, `3h`, `12d`. */
export function formatDuration(seconds: number): string {
  const whole = Math.max(0, Math.floor(seconds));
  const [suffix, size] = UNITS.find(([, length]) => whole >= length) ?? ['s', 1];
  return `${Math.floor(whole / size)}${suffix}`;
}

/** Formats an RFC 3339 timestamp in the browser's time zone, which it names. */
export function formatTime(time: string): string {
  return new Date(time).toLocaleString(undefined, { timeZoneName: 'short' });
}

/** Formats a count with its noun: `1 server`, `1,200 servers`. */
export function plural(count: number, noun: string, pluralNoun = `${noun}s`): string {
  return `${count.toLocaleString('en')} ${count === 1 ? noun : pluralNoun}`;
}

/** Starts a message from the server with a capital letter. */
export function sentence(text: string): string {
  return text.charAt(0).toUpperCase() + text.slice(1);
}

/** Longest description that a row or a heading shows, in UTF-16 code units. */
const MAX_EXCERPT_LENGTH = 500;

/** Shortens a text that another user wrote. It can fill a whole object, and the browser lays out even what it clips. */
export function excerpt(text: string | undefined): string | undefined {
  return text && text.length > MAX_EXCERPT_LENGTH ? `${text.slice(0, MAX_EXCERPT_LENGTH)}…` : text;
}

/** Returns shell text, for use outside quotes, that stands for a quote, a backslash or control characters. */
function shellEscape(text: string): string {
  if (text === "'" || text === '\\') return `\\${text}`;
  const octal = [...new TextEncoder().encode(text)].map((byte) => `\\${byte.toString(8).padStart(3, '0')}`);
  return `"$(printf '${octal.join('')}')"`;
}

/**
 * Quotes an argument for a POSIX shell. Commands that users copy contain values from other users and from links.
 *
 * Quotes alone are not enough. A terminal reads a pasted control character as a key, and Ctrl+U erases the opening
 * quote. In fish, a backslash escapes the closing quote.
 */
export function shellQuote(value: string): string {
  if (/^[\w@%+=:,./-]+$/.test(value)) return value;
  return `'${value.replaceAll(/['\\]|[^\P{Cc}\n]+/gu, (text) => `'${shellEscape(text)}'`)}'`;
}

/** Joins the words of a shell command, quoting where needed and leaving out those that are false or undefined. */
export function command(...words: (string | false | undefined)[]): string {
  return words.flatMap((word) => (typeof word === 'string' ? shellQuote(word) : [])).join(' ');
}

/** Returns the URL if it is safe to link to, which means HTTP or HTTPS. */
export function safeUrl(url: string | undefined): string | undefined {
  return url && /^https?:\/\//i.test(url) ? url : undefined;
}

const BYTE_UNITS = ['B', 'KiB', 'MiB', 'GiB', 'TiB'];

/** Formats a size in the largest binary unit that fits: `1.5 GiB`. */
export function formatBytes(bytes: number): string {
  const power = Math.max(
    0,
    BYTE_UNITS.findLastIndex((_, index) => bytes >= 1024 ** index),
  );
  return `${(bytes / 1024 ** power).toFixed(power > 0 ? 1 : 0)} ${BYTE_UNITS[power]}`;
}

/** Describes a region whose last contact was at `time`. */
export function cutOffSince(time: string): string {
  return `cut off since ${new Date(time).toLocaleString()}`;
}
