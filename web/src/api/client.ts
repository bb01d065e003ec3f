import { Store } from '@/lib/store';

/** Path of the management API. */
export const MANAGEMENT = '/kubernetes/management';
/** Longest line of a stream, in UTF-16 code units. A tenant cluster could otherwise exhaust the tab's memory. */
const MAX_LINE_LENGTH = 8 * 1024 * 1024;
/** Longest response, in UTF-16 code units. */
const MAX_BODY_LENGTH = 64 * 1024 * 1024;
/** Longest error message that is shown. */
const MAX_MESSAGE_LENGTH = 10_000;

/** One invalid field of a rejected request. */
export interface FieldError {
  field: string;
  message: string;
}

/** The response to a request that would lose machines, running work or volumes. */
export interface Refusal {
  /** Name of the tenant cluster or space. */
  name: string;
  losses: string[];
  /** The code with which the repeated request confirms the loss. */
  code: string;
}

/** Removes the regular expression with which Kubernetes' message for an invalid name ends. */
const withoutPatterns = (message: string) => message.replace(/, regex used for validation is '[^']{0,200}'/g, '');

/** A failed request. `code` is the HTTP status, or 0 if the server could not be reached. */
export class ApiError extends Error {
  constructor(
    readonly code: number,
    message: string,
    readonly causes: FieldError[] = [],
    readonly refusal?: Refusal,
  ) {
    super(message);
  }

  /** Converts a Kubernetes `Status`. A tenant cluster may send anything in its place. */
  static fromStatus(code: number, status: unknown): ApiError {
    const { message, details } = Object(status) as {
      message?: unknown;
      details?: { causes?: unknown; name?: unknown };
    };
    const causes: Partial<FieldError & { reason: string }>[] = Array.isArray(details?.causes) ? details.causes : [];
    const messages = (reason: string) =>
      causes
        .filter((cause) => cause?.reason === reason)
        .map((cause) => cause.message)
        .filter((text) => typeof text === 'string');
    const [confirmation] = messages('ConfirmationRequired');
    return new ApiError(
      code,
      typeof message === 'string' && message
        ? withoutPatterns(message.slice(0, MAX_MESSAGE_LENGTH))
        : `The server responded with status ${code}.`,
      causes
        .filter((cause): cause is FieldError => typeof cause?.field === 'string' && typeof cause.message === 'string')
        .map((cause) => ({ ...cause, message: withoutPatterns(cause.message) })),
      confirmation && typeof details?.name === 'string'
        ? { name: details.name, losses: messages('WouldBeLost'), code: confirmation }
        : undefined,
    );
  }

  static from(error: unknown): ApiError {
    return error instanceof ApiError ? error : new ApiError(0, error instanceof Error ? error.message : String(error));
  }
}

export type Query = Record<string, string | number | boolean | undefined>;

export interface RequestOptions {
  /** Defaults to POST if there is a body, and to GET otherwise. */
  method?: 'GET' | 'POST' | 'PUT' | 'PATCH' | 'DELETE';
  query?: Query;
  /** Value that is sent as JSON. With PATCH, it is a merge patch. */
  body?: unknown;
  headers?: Record<string, string>;
  signal?: AbortSignal;
}

/** True once the gateway has rejected the session. */
export const sessionEnded = new Store(false);

/** Returns true if the gateway answers the path itself, so that a 401 is about the session. */
function isGatewayPath(path: string): boolean {
  return path === '/heartbeat' || (path.startsWith(`${MANAGEMENT}/`) && !path.endsWith('/log'));
}

/** Appends the parameters that are defined. */
export function withQuery(path: string, query: Query = {}): string {
  const entries = Object.entries(query).flatMap(([key, value]) => (value === undefined ? [] : [[key, String(value)]]));
  return entries.length > 0 ? `${path}?${new URLSearchParams(entries)}` : path;
}

/** Sends a request with the session and returns the response. Throws an `ApiError` unless it is successful. */
export async function send(path: string, options: RequestOptions = {}): Promise<Response> {
  const { body, signal, method = body === undefined ? 'GET' : 'POST' } = options;
  const headers: Record<string, string> = { 'X-Hanse-UI': '1', 'X-Hanse-No-Activity': 'true', ...options.headers };
  if (body !== undefined) {
    headers['Content-Type'] ??= method === 'PATCH' ? 'application/merge-patch+json' : 'application/json';
  }

  let response: Response;
  try {
    // A redirect from a tenant cluster would repeat the request, with the session, at a path of the tenant's choice.
    const init = { method, headers, signal, body: JSON.stringify(body), redirect: 'error', cache: 'no-store' } as const;
    response = await fetch(withQuery(path, options.query), init);
  } catch {
    throw new ApiError(0, 'The server could not be reached. Check your connection and try again.');
  }
  if (response.ok) return response;

  if (response.status === 401 && isGatewayPath(path)) sessionEnded.set(true);

  const status = await readText(response)
    .then(JSON.parse)
    .catch(() => undefined);
  throw ApiError.fromStatus(response.status, status);
}

/** Returns the texts from one `warn-agent` in a `Warning` header, which joins several with commas. */
export function parseWarnings(header: string | null, agent = '-'): string[] {
  return [...(header ?? '').matchAll(/299 (\S+) "((?:[^"\\]|\\.)*)"/g)]
    .filter(([, from]) => from === agent)
    .map(([, , text = '']) => text.replace(/\\(.)/g, '$1'));
}

/** Sends a request and returns its JSON response. */
export async function request<T>(path: string, options?: RequestOptions): Promise<T> {
  return JSON.parse(await readText(await send(path, options))) as T;
}

/** Yields the text of a response as it arrives. */
export async function* readChunks(response: Response): AsyncGenerator<string> {
  const reader = response.body?.pipeThrough(new TextDecoderStream()).getReader();
  if (!reader) return;
  try {
    for (let chunk = await reader.read(); !chunk.done; chunk = await reader.read()) yield chunk.value;
  } finally {
    // Cancelling fails only if the stream has failed, which the caller already sees.
    reader.cancel().catch(() => undefined);
  }
}

/** Returns the text of a response. Throws if it is longer than `limit`. */
export async function readText(response: Response, limit = MAX_BODY_LENGTH): Promise<string> {
  let text = '';
  for await (const chunk of readChunks(response)) {
    text += chunk;
    if (text.length > limit) throw new ApiError(413, 'The response is too large to show. Use kubectl to read it.');
  }
  return text;
}

/** Yields the lines of a streaming response as they arrive. Throws if a line is too long. */
export async function* readLines(response: Response): AsyncGenerator<string> {
  let rest = '';
  for await (const chunk of readChunks(response)) {
    const lines = chunk.split('\n');
    lines[0] = rest + lines[0];
    rest = lines.pop() ?? '';
    if (rest.length > MAX_LINE_LENGTH) throw new ApiError(0, 'The response contains a line that is too long.');
    yield* lines;
  }
  if (rest) yield rest;
}
