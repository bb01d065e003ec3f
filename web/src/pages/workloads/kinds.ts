/** The kinds that a tenant cluster serves, and references to their objects. */

import type { Resource } from '@/api/resources';
import { at, list, text } from './untrusted';

export interface Kind {
  /** `PLURAL` or `PLURAL.GROUP`, as kubectl accepts it. */
  id: string;
  group: string;
  version: string;
  plural: string;
  kind: string;
  label: string;
  namespaced: boolean;
  verbs: string[];
}

/** Maximum number of kinds taken from discovery. */
export const MAX_KINDS = 2000;
/** Media type of aggregated discovery (KEP-3352), which describes all groups in one response. */
export const DISCOVERY_TYPE = 'application/json;g=apidiscovery.k8s.io;v=v2;as=APIGroupDiscoveryList';

const kindId = (plural: string, group: string) => (group ? `${plural}.${group}` : plural);

function builtIn(label: string, kind: string, group = '', namespaced = true): Kind {
  const plural = `${kind.toLowerCase()}s`;
  const verbs = ['get', 'list', 'watch', 'create', 'delete', 'patch'];
  return { id: kindId(plural, group), group, version: 'v1', plural, kind, label, namespaced, verbs };
}

export const PODS = builtIn('Pods', 'Pod');
export const EVENTS = builtIn('Events', 'Event');
export const NAMESPACES = builtIn('Namespaces', 'Namespace', '', false);

/** The kinds that are always offered. They need no discovery. */
export const COMMON_KINDS = [
  PODS,
  builtIn('Deployments', 'Deployment', 'apps'),
  builtIn('Stateful sets', 'StatefulSet', 'apps'),
  builtIn('Daemon sets', 'DaemonSet', 'apps'),
  builtIn('Jobs', 'Job', 'batch'),
  builtIn('Cron jobs', 'CronJob', 'batch'),
  builtIn('Services', 'Service'),
  builtIn('Config maps', 'ConfigMap'),
  builtIn('Volume claims', 'PersistentVolumeClaim'),
  builtIn('Nodes', 'Node', '', false),
  NAMESPACES,
  EVENTS,
];

export const canScale = (kind: Kind) => ['deployments.apps', 'statefulsets.apps', 'replicasets.apps'].includes(kind.id);
export const canRestart = (kind: Kind) =>
  ['deployments.apps', 'statefulsets.apps', 'daemonsets.apps'].includes(kind.id);

const isApiName = (name: string) => /^[a-z0-9]([a-z0-9.-]{0,251}[a-z0-9])?$/.test(name);

/** Returns the kinds that can be listed according to an aggregated discovery document, in their preferred version. */
export function discoveredKinds(document: unknown): Kind[] {
  const found = new Map<string, Kind>();
  const groups = at(document, 'items');
  for (const entry of Array.isArray(groups) ? groups.slice(0, MAX_KINDS) : []) {
    const group = text(entry, 'metadata', 'name');
    for (const served of list(entry, 'versions')) {
      const version = text(served, 'version');
      for (const resource of list(served, 'resources')) {
        const plural = text(resource, 'resource');
        const id = kindId(plural, group);
        const verbs = list(resource, 'verbs').map((verb) => text(verb));
        // A dot in the plural would let one kind take the ID of another.
        const valid = [plural, version, group || 'core'].every(isApiName) && !plural.includes('.');
        if (!valid || !verbs.includes('list') || found.has(id)) continue;
        if (found.size >= MAX_KINDS) return [...found.values()];
        const kind = text(resource, 'responseKind', 'kind').slice(0, 63) || plural;
        const namespaced = text(resource, 'scope') === 'Namespaced';
        found.set(id, { id, group, version, plural, kind, label: kind, namespaced, verbs });
      }
    }
  }
  return [...found.values()];
}

/** Returns true if `name` can be one segment of an API path. */
export function isSegment(name: string): boolean {
  return /^[^/\\%;\p{Cc}\p{Cs}]{1,253}$/u.test(name) && name !== '.' && name !== '..';
}

/** Returns the kind as a resource of the tenant cluster whose API is at `api`. */
export function resourceOf({ group, version, kind, plural }: Kind, api: string): Resource {
  return { apiVersion: group ? `${group}/${version}` : version, kind, plural, api };
}

/** An object of a tenant cluster. `namespace` is empty if its kind has none. */
export interface Reference {
  kindId: string;
  namespace: string;
  name: string;
}

/** Returns the form of a reference that a URL contains. */
export function formatReference({ kindId: id, namespace, name }: Reference): string {
  return [id, namespace, name].filter(Boolean).join('/');
}

/** Parses `KIND/NAME` or `KIND/NAMESPACE/NAME`. Returns nothing if a part could not be in an API path. */
export function parseReference(value: string): Reference | undefined {
  const parts = value.split('/');
  if (parts.length < 2 || parts.length > 3 || !parts.every(isSegment)) return undefined;
  return { kindId: parts[0] ?? '', namespace: parts.length === 3 ? (parts[1] ?? '') : '', name: parts.at(-1) ?? '' };
}

/** Returns one term of a field selector. */
export function fieldEquals(field: string, value: string): string {
  return `${field}=${value.replaceAll(/[\\,=]/g, String.raw`\$&`)}`;
}
