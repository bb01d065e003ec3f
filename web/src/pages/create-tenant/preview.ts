import { useDebouncedValue } from '@mantine/hooks';
import { keepPreviousData, queryOptions, useQuery } from '@tanstack/react-query';
import { ApiError, parseWarnings, send, type FieldError } from '@/api/client';
import { queryClient } from '@/api/live';
import { apiPath, TENANTS, type Tenant } from '@/api/resources';
import { sentence } from '@/lib/format';
import { formatPath, type FieldPath } from '@/lib/json';
import { FIELDS, toTenant, type Draft } from './draft';

const DEBOUNCE_MS = 300;
/** Name for a dry run before the user has chosen one. It must not be taken. */
const SAMPLE_NAME = `example-${Math.random().toString(36).slice(2, 7)}`;

/** The result of a dry run: either the tenant cluster as the server would store it, or why it would not. */
export interface Preview {
  tenant?: Tenant;
  warnings: string[];
  error?: ApiError;
}

/** Converts a failure, and reports a name that is taken at the name field. */
export function locate(thrown: unknown): ApiError {
  const error = ApiError.from(thrown);
  const isTaken = error.code === 409 && error.message.includes('already exists');
  return isTaken ? new ApiError(409, error.message, [{ field: FIELDS.name, message: 'this name is taken' }]) : error;
}

function isWithin({ field }: FieldError, path: FieldPath): boolean {
  const prefix = formatPath(path);
  return field === prefix || field.startsWith(`${prefix}.`) || field.startsWith(`${prefix}[`);
}

/** Returns the causes at any of the paths, or inside them. */
export function causesAt(error: ApiError | undefined, ...paths: FieldPath[]): FieldError[] {
  return error?.causes.filter((cause) => paths.some((path) => isWithin(cause, path))) ?? [];
}

/** Returns the message to show at a field. */
export function errorAt(error: ApiError | undefined, ...paths: FieldPath[]): string | undefined {
  return (
    sentence(
      causesAt(error, ...paths)
        .map(({ message }) => message)
        .join('; '),
    ) || undefined
  );
}

async function dryRun(body: Tenant, signal: AbortSignal): Promise<Preview> {
  const path = apiPath(TENANTS, { namespace: body.metadata.namespace });
  try {
    const response = await send(path, { body, query: { dryRun: 'All', fieldValidation: 'Strict' }, signal });
    return { tenant: (await response.json()) as Tenant, warnings: parseWarnings(response.headers.get('Warning')) };
  } catch (error) {
    return { warnings: [], error: locate(error) };
  }
}

function serialize(draft: Draft): string {
  return JSON.stringify(toTenant({ ...draft, name: draft.name || SAMPLE_NAME }));
}

function previewQuery(body: string) {
  return queryOptions({
    queryKey: ['tenant-preview', body],
    queryFn: ({ signal }) => dryRun(JSON.parse(body) as Tenant, signal),
    staleTime: 0,
    gcTime: 5000,
  });
}

/** Asks the server at once what it would make of the draft. */
export function fetchPreview(draft: Draft): Promise<Preview> {
  return queryClient.fetchQuery(previewQuery(serialize(draft)));
}

/** Returns what the server would make of the draft, shortly after each change. It is undefined at first. */
export function usePreview(draft: Draft): Preview | undefined {
  const [body] = useDebouncedValue(serialize(draft), DEBOUNCE_MS);
  return useQuery({ ...previewQuery(body), placeholderData: keepPreviousData }).data;
}
