import { plural } from '@/lib/format';

// The response of `GET /top` is not in the OpenAPI documents. These types follow api/src/services/top/report.rs.
export interface Load {
  requests: number;
  requestsPerSecond: number;
  /** Responses with a status of 500 or more. */
  errors: number;
  /** Responses with the status 429. */
  throttled: number;
  /** Absent without requests. The stages are means, which add up. */
  latency?: {
    p50Ms: number;
    p99Ms: number;
    stages?: { gatewayMs: number; tunnelMs: number; apiServerMs: number; storeMs: number };
  };
  store: { readsPerSecond: number; writesPerSecond: number; throttledWrites: number };
}

/** The load of one minute. */
export interface Minute {
  time: string;
  load: Load;
}

export interface TenantLoad {
  project: string;
  name: string;
  phase: string;
  load: Load;
  /** `maxBytes` is 0 without a limit. */
  size?: { bytes: number; maxBytes: number };
}

export interface Caller extends Pick<Load, 'requests' | 'requestsPerSecond' | 'errors' | 'throttled'> {
  project: string;
  tenant: string;
  user: string;
  request: string;
  client?: string;
}

export interface StoredResource {
  resource: string;
  objects: number;
  bytes: number;
}

export interface Workload {
  namespace?: string;
  kind?: string;
  name?: string;
  pods: number;
  measuredPods: number;
  requestedCpuMillis: number;
  requestedMemoryBytes: number;
  /** Absent if nothing measures it. */
  cpuMillis?: number;
  memoryBytes?: number;
}

export interface Report {
  start: string;
  end: string;
  /** A gateway without `countingSince` has not responded. */
  gateways: { name: string; countingSince?: string }[];
  total: Load;
  /** Oldest first. The last minute is in progress. */
  series: Minute[];
  tenantCount: number;
  tenants?: TenantLoad[];
  callers?: Caller[];
  resources?: { items?: StoredResource[]; note?: string };
  workloads?: { total?: Workload; items?: Workload[]; note?: string };
}

const CLOCK = new Intl.DateTimeFormat(undefined, { timeStyle: 'short' });

/** Formats the hour and minute of a timestamp, in the browser's locale and time zone. */
export function formatMinute(time: string): string {
  return CLOCK.format(new Date(time));
}

/** Formats a rate or a count. A small one does not become 0. */
export function formatNumber(value: number): string {
  if (value > 0 && value < 0.01) return '<0.01';
  return value.toLocaleString('en', { maximumFractionDigits: value < 10 ? 2 : 0 });
}

/** Formats milliseconds: `4.1 ms`, `180 ms`, `2.5 s`. */
export function formatLatency(millis: number | undefined): string {
  if (millis === undefined) return '–';
  return millis < 1000 ? `${formatNumber(millis)} ms` : `${formatNumber(millis / 1000)} s`;
}

/** Describes measured use beside the request. It says so if only some of the pods are measured. */
export function describeUse(workload: Workload, resource: 'cpu' | 'memory', format: (amount: number) => string) {
  const { pods, measuredPods } = workload;
  const used = resource === 'cpu' ? workload.cpuMillis : workload.memoryBytes;
  const requested = resource === 'cpu' ? workload.requestedCpuMillis : workload.requestedMemoryBytes;

  const request = requested > 0 ? `${format(requested)} requested` : 'no request';
  if (used === undefined) return `Not measured, ${request}`;

  const part = measuredPods < pods ? ` by ${measuredPods} of ${plural(pods, 'pod')}` : '';
  return `${format(used)} used${part}, ${request}`;
}

/** Returns sentences about the requests that a report lacks, because a gateway is silent or has started recently. */
export function gapsOf({ gateways, series }: Pick<Report, 'gateways' | 'series'>): string[] {
  const silent = gateways.filter(({ countingSince }) => !countingSince);
  const gaps = silent.map(({ name }) => `Server ${name} does not respond, so its requests are missing.`);

  const start = Date.parse(series[0]?.time ?? '');
  const late = gateways.flatMap(({ name, countingSince = '' }) =>
    Date.parse(countingSince) > start ? { name, minute: formatMinute(countingSince) } : [],
  );
  for (const minute of new Set(late.map((gateway) => gateway.minute))) {
    const names = late.filter((gateway) => gateway.minute === minute).map(({ name }) => name);
    const subject = names.length === gateways.length ? 'all servers' : names.join(', ');
    gaps.push(`Counting began at ${minute} on ${subject}.`);
  }
  return gaps;
}
