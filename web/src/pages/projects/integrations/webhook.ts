import { resource, type ObjectOf } from '@/api/resources';
import type { Tone } from '@/components/Badge';
import { command } from '@/lib/format';

export type Webhook = ObjectOf<'dev.hanse.v1.Webhook'>;
export const WEBHOOKS = resource<Webhook>('hanse.dev/v1', 'Webhook', 'webhooks');

export const EVENT_TYPES: Record<NonNullable<NonNullable<Webhook['spec']>['events']>[number], string> = {
  'tenant.ready': 'A tenant cluster is ready',
  'tenant.failed': 'A tenant cluster has failed',
  'tenant.failed_over': 'A tenant cluster has failed over',
  'tenant.auto_deletion_scheduled': 'A tenant cluster is about to be deleted for inactivity',
  'tenant.maintenance_scheduled': 'A Kubernetes patch release is planned',
  'tenant.maintenance_failed': 'A Kubernetes patch release has failed',
  'space.auto_deletion_scheduled': 'A space is about to be deleted for inactivity',
  'quota.nearly_used': 'A quota is nearly used',
  'snapshot.failed': 'A snapshot has failed',
};

/** Returns a random signing secret in the format of Standard Webhooks. */
export function newSecret(): string {
  return `whsec_${btoa(String.fromCodePoint(...crypto.getRandomValues(new Uint8Array(32))))}`;
}

/** Returns the command that creates a webhook. It generates its own secret, so none enters the shell's history. */
export function createCommand({ metadata, spec }: Webhook, project: string): string {
  const events = String(spec?.events ?? '');
  const flags = [...(events ? ['--events', events] : []), ...(spec?.caCertificates ? ['--ca-file', 'ca.crt'] : [])];
  return command('hanse', 'webhook', 'create', metadata.name, '--project', project, '--url', spec?.url ?? '', ...flags);
}

export function deliveryState({ status }: Webhook): { label: string; tone: Tone; message?: string } {
  const { requestedTest = 0, observedTest = 0 } = status ?? {};
  if (requestedTest > observedTest) return { label: 'Testing', tone: 'info' };
  const { status: delivering, message } = status?.conditions?.find(({ type }) => type === 'Delivering') ?? {};
  if (delivering === 'True') return { label: 'Delivering', tone: 'success', message };
  if (delivering === 'False') return { label: 'Failing', tone: 'danger', message };
  return { label: 'Not used yet', tone: 'neutral' };
}
