/** A ring buffer of log lines, filled from chunks of text. */

/** Maximum number of lines. The oldest ones are dropped. */
export const MAX_LINES = 20_000;
/** Maximum total length of the lines, in characters. The oldest ones are dropped. */
export const MAX_CHARACTERS = 8_000_000;
/** Maximum length of a line, in characters. The rest is discarded. */
export const MAX_LINE_LENGTH = 8000;

export interface LogLine {
  /** Position in the stream, from 0. */
  number: number;
  /** Time that the kubelet recorded, or the empty string. */
  time: string;
  /** The line with its color codes, and without other escape sequences. */
  styled: string;
  /** The line as it is displayed. */
  text: string;
}

/* oxlint-disable no-control-regex -- These patterns exist to match control characters. */
const COLOR = /\u001b\[[\d;]{0,64}m/g;
/** Color codes (captured), other escape sequences, control characters and overrides of the text direction. */
const CONTROL =
  /(\u001b\[[\d;]{0,64}m)|\u001b\[[0-?]*[ -/]*[@-~]?|\u001b[\]PX^_][^\u0007\u001b]*\u0007?|\u001b[ -/]*[0-~]?|[\u0000-\u0008\u000a-\u001f\u007f-\u009f\u202a-\u202e\u2066-\u2069]/g;
/* oxlint-enable no-control-regex */
const TIMESTAMP = /^(\d{4}-\d\d-\d\dT[\d:.]{8,18}(?:Z|[+-]\d\d:\d\d)) /;

export class LogBuffer {
  private readonly ring: (LogLine | undefined)[] = [];
  private readonly timestamped: boolean;
  private first = 0;
  private next = 0;
  private characters = 0;
  private partial = '';

  /** `timestamped` says that each line starts with the time, as with `timestamps=true`. */
  constructor(timestamped: boolean) {
    this.timestamped = timestamped;
  }

  push(chunk: string): void {
    const parts = chunk.split('\n');
    parts.forEach((part, index) => {
      this.partial += part.slice(0, MAX_LINE_LENGTH + 1 - this.partial.length);
      if (index < parts.length - 1) {
        this.append(this.parse(this.partial));
        this.partial = '';
      }
    });
  }

  /** Returns the lines, oldest first, including a last one that has no line feed yet. */
  lines(): LogLine[] {
    const lines: LogLine[] = [];
    for (let number = this.first; number < this.next; number++) {
      const line = this.ring[number % MAX_LINES];
      if (line) lines.push(line);
    }
    if (this.partial) lines.push(this.parse(this.partial));
    return lines;
  }

  private parse(raw: string): LogLine {
    const time = (this.timestamped && TIMESTAMP.exec(raw)?.[1]) || '';
    const kept = raw.slice(time ? time.length + 1 : 0, MAX_LINE_LENGTH).replaceAll(CONTROL, '$1');
    const styled = raw.length > MAX_LINE_LENGTH ? `${kept}… (line cut)` : kept;
    return { number: this.next, time, styled, text: styled.replaceAll(COLOR, '') };
  }

  private append(line: LogLine): void {
    this.characters += line.styled.length;
    while (this.next - this.first >= MAX_LINES || this.characters > MAX_CHARACTERS) {
      const slot = this.first++ % MAX_LINES;
      this.characters -= this.ring[slot]?.styled.length ?? 0;
      this.ring[slot] = undefined;
    }
    this.ring[this.next++ % MAX_LINES] = line;
  }
}

/** Returns the lines that contain `filter`, ignoring case. */
export function matchingLines(lines: LogLine[], filter: string): LogLine[] {
  const needle = filter.toLowerCase();
  return needle ? lines.filter((line) => line.text.toLowerCase().includes(needle)) : lines;
}

/** Returns the text of a download. It has no escape sequences, so it is safe to print in a terminal. */
export function logFile(lines: LogLine[], timestamps: boolean): string {
  return lines.map((line) => `${timestamps && line.time ? `${line.time} ` : ''}${line.text}\n`).join('');
}
