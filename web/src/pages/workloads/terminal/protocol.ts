/** The WebSocket protocol of `pods/exec` (KEP-4006). The first byte of each message names a channel. */

import { list, text } from '../untrusted';

/** Subprotocols in order of preference. Version 5 only adds a way to close a channel. */
export const SUBPROTOCOLS = ['v5.channel.k8s.io', 'v4.channel.k8s.io'];

const STDIN = 0;
const STDOUT = 1;
const STDERR = 2;
const STATUS = 3;
const RESIZE = 4;
/** Maximum size of the final status, in bytes. */
const MAX_STATUS_BYTES = 16_384;

/** Starts bash if the image has it, and sh otherwise. */
const SHELL = 'export TERM=xterm-256color; command -v bash >/dev/null && exec bash; exec sh';

/** Returns the query that opens a shell with a TTY in `container`. */
export function shellQuery(container: string, columns: number, rows: number): string {
  const query = new URLSearchParams({ container, stdin: 'true', stdout: 'true', tty: 'true' });
  // The first resize message can arrive after the shell has read its size, and kwok does not signal the change.
  const script = `stty cols ${columns} rows ${rows} 2>/dev/null; ${SHELL}`;
  for (const word of ['sh', '-c', script]) query.append('command', word);
  return query.toString();
}

function frame(channel: number, data: string): Uint8Array<ArrayBuffer> {
  return new TextEncoder().encode(String.fromCharCode(channel) + data);
}

export const inputFrame = (data: string) => frame(STDIN, data);
export const resizeFrame = (columns: number, rows: number) =>
  frame(RESIZE, JSON.stringify({ Width: columns, Height: rows }));

/** How a session ended. */
export interface Ending {
  ok: boolean;
  message: string;
}

export type Message = { output: Uint8Array } | { ending: Ending };

/** Decodes a message from the server. Returns nothing for an empty one or an unknown channel. */
export function decodeFrame(data: unknown): Message | undefined {
  if (!(data instanceof ArrayBuffer) || data.byteLength < 2) return undefined;
  const bytes = new Uint8Array(data);
  if (bytes[0] === STDOUT || bytes[0] === STDERR) return { output: bytes.subarray(1) };
  if (bytes[0] !== STATUS) return undefined;
  return { ending: ending(new TextDecoder().decode(bytes.subarray(1, MAX_STATUS_BYTES))) };
}

function ending(body: string): Ending {
  let status: unknown;
  try {
    status = JSON.parse(body);
  } catch {
    return { ok: false, message: text(body) };
  }

  if (text(status, 'status') === 'Success') return { ok: true, message: 'The shell exited with code 0.' };
  const cause = list(status, 'details', 'causes').find((entry) => text(entry, 'reason') === 'ExitCode');
  const message = text(status, 'message');
  // kwok reports the exit code only in the message.
  const code = /^\d{1,3}$/.exec(text(cause, 'message'))?.[0] ?? /exit status (\d{1,3})$/.exec(message)?.[1];
  return { ok: false, message: code ? `The shell exited with code ${code}.` : message || 'The shell failed.' };
}
