import { resource, type ObjectOf } from '@/api/resources';
import type { Action } from '@/api/session';
import { setIn } from '@/lib/json';
import { paths } from '@/lib/paths';
import { projectOf } from '@/lib/tenant';
import { parseYamlMapping, toYaml } from '@/lib/yaml';
import { parametersOf, resolveVersion, versionsOf } from '../create-tenant/versions';
import { carryOver } from '../tenant/upgrade';

export type App = ObjectOf<'sh.loft.management.v1.App'>;
export type AppInstance = ObjectOf<'sh.loft.management.v1.AppInstance'>;

const LOFT = 'management.loft.sh/v1';

export const APPS = resource<App>(LOFT, 'App', 'apps');
export const APP_INSTANCES = resource<AppInstance>(LOFT, 'AppInstance', 'appinstances');

/** The kinds of destinations, by their field in `spec.destination`. */
export const DESTINATION_LABELS = { virtualCluster: 'Tenant cluster', space: 'Space', cluster: 'Connected cluster' };

/** Where an app is installed. A connected cluster has no project. */
export interface Destination {
  kind: keyof typeof DESTINATION_LABELS;
  name: string;
  project?: string;
}

export function destinationOf(instance: AppInstance): Destination | undefined {
  const { virtualCluster, space, cluster } = instance.spec?.destination ?? {};
  const project = projectOf(instance);
  if (virtualCluster?.name) return { kind: 'virtualCluster', name: virtualCluster.name, project };
  if (space?.name) return { kind: 'space', name: space.name, project };
  return cluster?.name ? { kind: 'cluster', name: cluster.name } : undefined;
}

export function describeDestination({ kind, name }: Destination): string {
  return `${DESTINATION_LABELS[kind]} ${name}`;
}

/** Returns the path of the page that lists a destination's apps. */
export function destinationPath({ kind, name, project = '' }: Destination): string {
  if (kind === 'cluster') return paths.cluster(name, 'apps');
  return (kind === 'space' ? paths.space : paths.tenant)(project, name, 'apps');
}

export function instancePath(instance: AppInstance, tab?: string): string {
  return paths.appInstance(projectOf(instance), instance.metadata.name, tab);
}

export function instanceAction(verb: string, { metadata: { namespace, name } }: AppInstance): Action {
  return { verb, resource: APP_INSTANCES, namespace, name };
}

/** Returns the phase. The result of an earlier spec says nothing about the current one. */
export function phaseOf({ metadata, status }: AppInstance) {
  if (metadata.deletionTimestamp) return 'Deleting';
  return (status?.observedGeneration === metadata.generation && status?.phase) || 'Pending';
}

/** Returns why an installed app can be neither changed nor uninstalled. */
export function changeBlocker({ metadata, status }: AppInstance): string | undefined {
  if (metadata.deletionTimestamp) return 'This app is being uninstalled.';
  return status?.fromTemplate
    ? 'The template or definition of its destination installs this app. Change it there.'
    : undefined;
}

export function findApp(apps: readonly App[], name: unknown): App | undefined {
  return apps.find(({ metadata }) => metadata.name === name);
}

/** Returns the definition of the version that a pattern selects, or that of an app without versions. */
export function definitionOf(app: App, pattern?: string) {
  if (!app.spec?.versions?.length) return app.spec;
  const selected = resolveVersion(app, pattern);
  return app.spec.versions.find(({ version }) => version === selected);
}

/** Returns the latest version of the instance's app, unless the instance selects it. */
export function newerVersion({ spec }: AppInstance, app: App | undefined): string | undefined {
  if (!app) return undefined;
  const [latest] = versionsOf(app);
  return latest === resolveVersion(app, spec?.templateRef?.version) ? undefined : latest;
}

/** Returns the parameters as the YAML text that `ParameterFields` edits. */
export function parameterText({ spec }: AppInstance): string {
  return spec?.parameters ? toYaml(spec.parameters) : '';
}

export function withParameters(instance: AppInstance, text: string): AppInstance {
  return setIn(instance, 'spec.parameters', text ? parseYamlMapping(text) : undefined);
}

/** Returns the draft with another version, and with those of its own and the stored parameters that it declares. */
export function withVersion(draft: AppInstance, stored: AppInstance, app: App, version: string): AppInstance {
  const text = carryOver(parameterText(stored), parameterText(draft), parametersOf(app, version));
  return withParameters(setIn(draft, 'spec.templateRef.version', version), text);
}

/** Returns a new instance with the latest version of another app. It has the app's name, unless the user chose one. */
export function withApp(draft: AppInstance, app: App | undefined): AppInstance {
  if (!app) return draft;
  const { metadata, spec } = draft;
  const { name } = app.metadata;
  const isNamed = metadata.name && metadata.name !== spec?.templateRef?.name;
  return {
    ...draft,
    metadata: isNamed ? metadata : { ...metadata, name },
    spec: { ...spec, templateRef: { name, version: versionsOf(app)[0] }, parameters: undefined },
  };
}
