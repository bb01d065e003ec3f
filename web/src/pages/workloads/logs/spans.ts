/** Splits a log line into styled spans. */

import Anser from 'anser';
import type { LogLine } from './buffer';

/** Maximum number of spans of each source in one line. A line with more color changes is shown without colors. */
export const MAX_SPANS = 200;

const HUES = ['red', 'yellow', 'green', 'cyan', 'blue', 'magenta'] as const;
export type Hue = (typeof HUES)[number];

export interface Span {
  text: string;
  hue?: Hue;
  bold?: boolean;
  /** True if the text matches the filter. */
  match?: boolean;
}

/**
 * Returns the hue that is closest to an `R, G, B` color, or nothing for gray. The theme picks the shade, so that no
 * text can be invisible against the background.
 */
function nearestHue(color: string | null): Hue | undefined {
  const [red = 0, green = 0, blue = 0] = (color ?? '').split(',').map(Number);
  if (!(Math.max(red, green, blue) - Math.min(red, green, blue) >= 40)) return undefined;
  const angle = Math.atan2(Math.sqrt(3) * (green - blue), 2 * red - green - blue);
  return HUES[(Math.round(angle / (Math.PI / 3)) + 6) % 6];
}

function colored(line: LogLine): Span[] {
  if (line.styled === line.text) return [{ text: line.text }];
  const parts = Anser.ansiToJson(line.styled, { remove_empty: true });
  if (parts.length > MAX_SPANS) return [{ text: line.text }];
  return parts.map((part) => ({
    text: part.content,
    hue: nearestHue(part.fg) ?? nearestHue(part.bg),
    bold: part.decorations.includes('bold'),
  }));
}

/** Returns the spans of a line, with the occurrences of `filter` marked. */
export function spans(line: LogLine, filter: string): Span[] {
  if (!filter) return colored(line);
  const pattern = new RegExp(`(${filter.replaceAll(/[$()*+.?[\\\]^{|}]/g, String.raw`\$&`)})`, 'i');
  const marked = colored(line).flatMap((span) =>
    span.text.split(pattern).map((text, index) => ({ ...span, text, match: index % 2 === 1 })),
  );
  return marked.length > 2 * MAX_SPANS ? colored(line) : marked.filter((span) => span.text);
}

/** Returns the severity of a line in the format of klog, logfmt or JSON, if it is a warning or worse. */
export function severity(text: string): 'error' | 'warning' | undefined {
  const start = text.slice(0, 200);
  if (/^[EF]\d{4} /.test(start) || /\blevel"?[=:] ?"?(error|fatal)/i.test(start)) return 'error';
  if (/^W\d{4} /.test(start) || /\blevel"?[=:] ?"?warn/i.test(start)) return 'warning';
  return undefined;
}
