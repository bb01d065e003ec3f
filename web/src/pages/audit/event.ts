/** Audit events, and how they read. */

import { MANAGEMENT } from '@/api/client';
import { paths } from '@/lib/paths';

interface UserInfo {
  username?: string;
  groups?: string[];
  extra?: Record<string, string[]>;
}

/** An object of `events.management.loft.sh`: a link of the hash chain, and an `audit.k8s.io/v1` Event. */
export interface AuditEvent {
  metadata: { name: string; resourceVersion?: string };
  spec: { sequence: number; at: number; hash?: string };
  status: {
    auditID?: string;
    verb?: string;
    stage?: string;
    requestURI?: string;
    user?: UserInfo;
    impersonatedUser?: UserInfo;
    sourceIPs?: string[];
    userAgent?: string;
    objectRef?: { apiGroup?: string; resource?: string; subresource?: string; namespace?: string; name?: string };
    responseStatus?: { code?: number; message?: string };
    annotations?: Record<string, string>;
    requestObject?: unknown;
    responseObject?: unknown;
  };
}

export const RESULTS = ['Succeeded', 'Denied', 'Failed', 'Recorded'] as const;
export type Result = (typeof RESULTS)[number];

export const RESULT_TONES = { Succeeded: 'success', Denied: 'danger', Failed: 'warning', Recorded: 'neutral' } as const;

export const annotation = (event: AuditEvent, name: string) => event.status.annotations?.[name] ?? '';
/** Returns the name of the event with this sequence number. */
export const eventName = (sequence: number) => String(sequence).padStart(20, '0');
/** Returns what an update amounts to, such as `sleep`, or else the verb of the request. */
export const verbOf = (event: AuditEvent) => annotation(event, 'hanse.dev/action') || (event.status.verb ?? '');
export const userOf = (event: AuditEvent) => event.status.user?.username ?? '';
const slashed = (...parts: (string | undefined)[]) => parts.filter(Boolean).join('/');

/** A changed field. For a list, `old` has the removed items and `new` the added ones. Secrets have neither. */
export interface FieldChange {
  path: string;
  old?: string;
  new?: string;
}

export function changesOf(event: AuditEvent): FieldChange[] {
  return JSON.parse(annotation(event, 'hanse.dev/changes') || '[]') as FieldChange[];
}

/** Describes a change as `hanse audit list` does. */
export function changeText({ path, old, new: next }: FieldChange): string {
  if (old === undefined) return next === undefined ? path : `${path}: added ${next}`;
  return next === undefined ? `${path}: removed ${old}` : `${path}: ${old} → ${next}`;
}

/** Returns the resource with its subresource, such as `pods/exec`. */
export function resourceOf({ status: { objectRef } }: AuditEvent): string {
  return slashed(objectRef?.resource, objectRef?.subresource);
}

/** Returns the result. `Recorded` is a request that was recorded before it ran, or whose client went away. */
export function resultOf(event: AuditEvent): Result {
  if (annotation(event, 'authorization.k8s.io/decision') === 'forbid') return 'Denied';
  const code = event.status.responseStatus?.code;
  if (code === undefined) return 'Recorded';
  return code < 400 ? 'Succeeded' : 'Failed';
}

/** Returns the tenant cluster, space or connected cluster of a request that was not for the management API. */
export function targetOf(event: AuditEvent): { project?: string; tenant?: string; space?: string; cluster?: string } {
  const [type, first, second] = annotation(event, 'hanse.dev/target').split('/');
  if (type === 'tenant') return { project: first, tenant: second };
  if (type === 'space') return { project: first, space: second };
  return type === 'cluster' ? { cluster: first } : {};
}

/**
 * Returns true if the request certainly changed nothing. Only the management API is known to obey `dryRun`. Kubernetes
 * ignores it for `exec` and for a deletion with a body, so that a user could disguise those.
 */
function isDryRun(event: AuditEvent): boolean {
  const { verb = '', requestURI = '' } = event.status;
  const [path = '', ...query] = requestURI.split('?');
  return (
    path.startsWith(`${MANAGEMENT}/`) &&
    ['create', 'update', 'patch', 'delete', 'deletecollection'].includes(verb) &&
    query.join('?').split('&').includes('dryRun=All')
  );
}

/** Returns the project that the event concerns, or the empty string. */
export function projectOf(event: AuditEvent): string {
  const { project, cluster } = targetOf(event);
  // Namespaces inside a cluster have nothing to do with projects, whatever they are called.
  if (project || cluster) return project ?? '';
  const reference = event.status.objectRef;
  if (reference?.resource === 'projects') return reference.name ?? '';
  return reference?.namespace?.startsWith('p-') ? reference.namespace.slice(2) : '';
}

/** Returns the object's name, with its namespace unless that only stands for the project. */
export function objectOf(event: AuditEvent): string {
  const reference = event.status.objectRef;
  if (!reference) return event.status.requestURI?.split('?')[0] ?? '';
  const implied = !targetOf(event).tenant && projectOf(event);
  return slashed(implied ? '' : reference.namespace, reference.name);
}

const NOUNS = new Map([
  ['virtualclusterinstances', 'tenant cluster'],
  ['virtualclustertemplates', 'template'],
  ['virtualclustersnapshots', 'snapshot'],
  ['kubernetesversions', 'Kubernetes version'],
  ['nodeproviders', 'node provider'],
  ['nodeclaims', 'node claim'],
  ['nodetypes', 'node type'],
  ['nodeprofiles', 'node profile'],
  ['gpureservations', 'GPU reservation'],
  ['pricelists', 'price list'],
  ['backupschedules', 'backup schedule'],
  ['spaceinstances', 'space'],
  ['spacetemplates', 'space template'],
  ['appinstances', 'installed app'],
  ['clusters', 'connected cluster'],
  ['clusterroletemplates', 'role'],
  ['accesskeys', 'access key'],
  ['ownedaccesskeys', 'access key'],
  ['enrolmenttokens', 'enrolment token'],
  ['identityproviders', 'identity provider'],
  ['deletedprojects', 'recoverable project'],
  ['deletedvirtualclusters', 'recoverable tenant cluster'],
  ['scopedtokens', 'scoped token'],
  ['signouts', 'sign-out record'],
  ['jointokens', 'join token'],
  ['projectsecrets', 'project secret'],
  ['sharedsecrets', 'shared secret'],
  ['configmaps', 'config map'],
  ['statefulsets', 'stateful set'],
  ['daemonsets', 'daemon set'],
  ['cronjobs', 'cron job'],
  ['serviceaccounts', 'service account'],
  ['persistentvolumeclaims', 'volume claim'],
  ['rolebindings', 'role binding'],
  ['clusterroles', 'cluster role'],
  ['clusterrolebindings', 'cluster role binding'],
]);

/** A phrase in the past tense and in the infinitive. */
type Phrase = [done: string, attempted: string];

const VERBS = new Map<string, Phrase>([
  ['create', ['created', 'create']],
  ['update', ['changed', 'change']],
  ['patch', ['changed', 'change']],
  ['delete', ['deleted', 'delete']],
  ['deletecollection', ['deleted', 'delete']],
  ['get', ['read', 'read']],
  ['list', ['listed', 'list']],
  ['watch', ['watched', 'watch']],
  ['sleep', ['put to sleep', 'put to sleep']],
  ['wake', ['woke', 'wake']],
  ['move', ['moved', 'move']],
  ['upgrade', ['upgraded', 'upgrade']],
  ['share', ['changed the sharing of', 'change the sharing of']],
  ['transfer', ['changed the owner of', 'change the owner of']],
  ['deliver', ['received', 'receive']],
  ['suspend', ['suspended', 'suspend']],
  ['sync-groups', ['updated the groups of', 'update the groups of']],
  ['expire-groups', ['removed the unconfirmed groups of', 'remove the unconfirmed groups of']],
  ['require-login', ['required a new login of', 'require a new login of']],
  ['emergency-login', ['used the emergency login of', 'use the emergency login of']],
]);

const SUBRESOURCES = new Map<string, Phrase>([
  ['exec', ['ran a command in', 'run a command in']],
  ['attach', ['attached to', 'attach to']],
  ['portforward', ['forwarded a port to', 'forward a port to']],
  ['kubeconfig', ['created a kubeconfig for', 'create a kubeconfig for']],
  ['log', ['read the log of', 'read the log of']],
  ['move', ['moved', 'move']],
  ['restore', ['restored', 'restore']],
  ['namespacerestore', ['restored a namespace of', 'restore a namespace of']],
  ['eviction', ['evicted', 'evict']],
  ['forcedeletion', ['forced the deletion of', 'force the deletion of']],
  ['unblock', ['unblocked', 'unblock']],
  ['tenantkeys', ['received the tenant keys of', 'receive the tenant keys of']],
]);

function noun(resource: string, named: boolean): string {
  const singular = NOUNS.get(resource);
  if (!named) return singular ? `${singular}s` : resource;
  return singular ?? resource.replace(/ies$/, 'y').replace(/(?<=ss)es$|s$/, '');
}

/** An event as a sentence: "ann" "deleted pod" "web-1" "in default/demo". */
export interface Sentence {
  actor: string;
  action: string;
  object: string;
  place: string;
}

/** Returns the phrase for a request to the sign-in endpoints, which the log has as a change to an access key. */
function signInPhrase({ status: { verb, requestURI = '' } }: AuditEvent): Phrase | undefined {
  if (!requestURI.startsWith('/auth/')) return undefined;
  if (requestURI.startsWith('/auth/session/link')) return ['created a sign-in link', 'create a sign-in link'];
  if (verb === 'logout' || (verb === 'delete' && requestURI.startsWith('/auth/session')))
    return ['signed out', 'sign out'];
  const isSignIn = /^\/auth\/(session|.+\/(login|callback))(\?|$)/.test(requestURI);
  return isSignIn ? ['signed in', 'sign in'] : undefined;
}

function inflect(event: AuditEvent, [done, attempted]: Phrase): string {
  const result = resultOf(event);
  if (result === 'Denied') return `was not allowed to ${attempted}`;
  return result === 'Failed' ? `failed to ${attempted}` : done;
}

function action(event: AuditEvent): string {
  const verb = verbOf(event);
  const reference = event.status.objectRef;
  const { resource = '', subresource = '', name } = reference ?? {};
  const special: Phrase | undefined =
    subresource === 'scale' && verb !== 'get' ? ['scaled', 'scale'] : SUBRESOURCES.get(subresource);
  const fallback: Phrase = reference ? [`used "${verb}" on`, `use "${verb}" on`] : ['requested', 'request'];
  const phrase = inflect(event, special ?? ((reference && VERBS.get(verb)) || fallback));
  const part = subresource && !special ? `the ${subresource} of` : '';
  return [phrase, part, noun(resource, Boolean(name))].filter(Boolean).join(' ');
}

export function sentence(event: AuditEvent): Sentence {
  const { impersonatedUser, objectRef } = event.status;
  const actor = impersonatedUser?.username ? `${userOf(event)} (as ${impersonatedUser.username})` : userOf(event);
  const signIn = signInPhrase(event);
  if (signIn) return { actor, action: inflect(event, signIn), object: '', place: '' };

  const { project, tenant, space, cluster } = targetOf(event);
  const ownProject = objectRef?.resource !== 'projects' && projectOf(event);
  const where = cluster ?? (project ? slashed(project, tenant ?? space) : ownProject);
  return {
    actor,
    action: action(event),
    object: objectRef ? (objectRef.name ?? '') : objectOf(event),
    place: [where && `in ${where}`, isDryRun(event) && '(dry run)'].filter(Boolean).join(' '),
  };
}

export function sentenceText(event: AuditEvent): string {
  return Object.values(sentence(event)).filter(Boolean).join(' ');
}

/** Resources and subresources to which a POST asks a question, opens a session or fetches credentials. */
const NOT_CHANGES = /^(selves|scopedtokens|\w+reviews)$|\/(exec|attach|portforward|proxy|kubeconfig|token|status)$/;

/**
 * Returns true for a change that a person made to the installation. Sign-ins, which create and delete access keys, are
 * not changes. Nor are writes inside a cluster, which would crowd out the rest.
 */
export function isChangeByPerson(event: AuditEvent): boolean {
  const { verb = '', requestURI = '', objectRef } = event.status;
  const isInsideCluster = Object.keys(targetOf(event)).length > 0;
  // A request that deletes a user, for example, also has an event for each of the user's keys.
  const isSideEffect = /^(accesskeys|signouts)$/.test(resourceOf(event)) && !requestURI.includes(resourceOf(event));
  return (
    ['create', 'update', 'patch', 'delete', 'deletecollection', 'sleep', 'wake'].includes(verb) &&
    objectRef !== undefined &&
    !isInsideCluster &&
    !NOT_CHANGES.test(resourceOf(event)) &&
    resultOf(event) === 'Succeeded' &&
    !isSideEffect &&
    !userOf(event).startsWith('system:') &&
    !requestURI.startsWith('/auth/') &&
    !isDryRun(event)
  );
}

const PAGES = new Map([
  ['projects', paths.project],
  ['virtualclustertemplates', paths.template],
  ['clusters', paths.cluster],
  ['users', paths.user],
  ['teams', paths.team],
  ['clusterroletemplates', paths.role],
]);

/** Returns the page of the event's object, or of the cluster that contains it, unless the event deleted it. */
export function objectPage(event: AuditEvent): string | undefined {
  const { project, tenant, space, cluster } = targetOf(event);
  if (project && space) return paths.space(project, space);
  if (project && tenant) return paths.tenant(project, tenant, 'workloads');
  if (cluster) return paths.cluster(cluster);

  const { resource = '', name = '' } = event.status.objectRef ?? {};
  if (!/^\w/.test(name) || event.status.verb === 'delete' || resultOf(event) !== 'Succeeded') return undefined;
  if (resource === 'virtualclusterinstances') return paths.tenant(projectOf(event), name);
  if (resource === 'spaceinstances') return paths.space(projectOf(event), name);
  if (resource === 'appinstances') return paths.appInstance(projectOf(event), name);
  return PAGES.get(resource)?.(name);
}

/** Merges neighbors that read the same, and returns the first of each run with the run's length. */
export function collapse(events: AuditEvent[]): { event: AuditEvent; count: number }[] {
  const runs: { event: AuditEvent; count: number }[] = [];
  for (const event of events) {
    const last = runs.at(-1);
    if (last && sentenceText(last.event) === sentenceText(event)) last.count++;
    else runs.push({ event, count: 1 });
  }
  return runs;
}

/** Formats milliseconds as a local time, such as `2026-03-01 14:05:09`. */
export function formatTime(milliseconds: number): string {
  const offset = new Date(milliseconds).getTimezoneOffset() * 60_000;
  return new Date(milliseconds - offset).toISOString().replace('T', ' ').slice(0, 19);
}
