/** The manifests from which a user creates objects in a tenant cluster. */

import { parseManifests, toYaml } from '@/lib/yaml';
import { resourceOf, type Kind } from './kinds';
import { at, text } from './untrusted';

/** Most objects that are created at once. */
const MAX_MANIFESTS = 50;

const RESOURCES = { requests: { cpu: '100m', memory: '128Mi' }, limits: { cpu: '500m', memory: '256Mi' } };

/** Returns the fields with which an object of a common kind starts. Quotas require the resources of a container. */
function example(kindId: string, name: string): object | undefined {
  const labels = { app: name };
  const server = { containers: [{ name: 'app', image: 'nginx', resources: RESOURCES }] };
  const task = { name: 'task', image: 'busybox', command: ['echo', 'hello'], resources: RESOURCES };
  const job = { template: { spec: { restartPolicy: 'Never', containers: [task] } } };
  const selected = { selector: { matchLabels: labels }, template: { metadata: { labels }, spec: server } };

  return new Map<string, object>([
    ['pods', { spec: server }],
    ['deployments.apps', { spec: { replicas: 1, ...selected } }],
    ['statefulsets.apps', { spec: { replicas: 1, serviceName: name, ...selected } }],
    ['daemonsets.apps', { spec: selected }],
    ['jobs.batch', { spec: job }],
    ['cronjobs.batch', { spec: { schedule: '0 * * * *', jobTemplate: { spec: job } } }],
    ['services', { spec: { selector: labels, ports: [{ port: 80 }] } }],
    ['configmaps', { data: { key: 'value' } }],
    ['secrets', { stringData: { key: 'value' } }],
    [
      'persistentvolumeclaims',
      { spec: { accessModes: ['ReadWriteOnce'], resources: { requests: { storage: '1Gi' } } } },
    ],
  ]).get(kindId);
}

/** Returns the text with which the editor starts for a kind. */
export function starter(kind: Kind, namespace: string): string {
  const metadata = { name: 'example', namespace: kind.namespaced ? namespace : undefined };
  return toYaml({
    apiVersion: resourceOf(kind, '').apiVersion,
    kind: kind.kind,
    metadata,
    ...example(kind.id, 'example'),
  });
}

/** One object to create. */
export interface Creation {
  /** The kind, in the version of the manifest. */
  kind: Kind;
  namespace?: string;
  /** The kind and the name, for messages. */
  title: string;
  body: object;
}

/** Returns the objects of a text. One without a namespace goes to `fallback`. Throws an error for the user. */
export function planCreation(source: string, kinds: Kind[], fallback: string): Creation[] {
  const manifests = parseManifests(source).flatMap((manifest): unknown[] => {
    const items = at(manifest, 'items');
    return manifest.kind === 'List' && Array.isArray(items) ? items : [manifest];
  });
  if (manifests.length === 0) throw new Error('Enter at least one manifest.');
  if (manifests.length > MAX_MANIFESTS) throw new Error(`Create at most ${MAX_MANIFESTS} objects at once.`);

  return manifests.map((manifest, index) => {
    const apiVersion = text(manifest, 'apiVersion');
    const name = text(manifest, 'kind');
    const [, group = '', version] = /^(?:([a-z0-9.-]+)\/)?([a-z0-9-]+)$/.exec(apiVersion) ?? [];
    if (!version || !name) throw new Error(`Manifest ${index + 1} needs an apiVersion and a kind.`);

    const kind = kinds.find((each) => each.group === group && each.kind === name);
    if (!kind) {
      throw new Error(
        `This tenant cluster has no kind ${name} in ${apiVersion}. Create a custom kind before its objects.`,
      );
    }

    return {
      kind: { ...kind, version },
      namespace: kind.namespaced ? text(manifest, 'metadata', 'namespace') || fallback : undefined,
      title: `${name} ${text(manifest, 'metadata', 'name') || text(manifest, 'metadata', 'generateName')}`,
      body: manifest as object,
    };
  });
}
