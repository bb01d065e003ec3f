import { stringify } from 'yaml';
import type { Template, Tenant } from '@/api/resources';
import { getIn, isEqual, setIn } from '@/lib/json';
import { projectOf } from '@/lib/tenant';
import { parseYamlMapping, toYaml } from '@/lib/yaml';
import { isTrue, readValues, type Parameter } from '../create-tenant/parameters';
import { parametersOf, resolveVersion } from '../create-tenant/versions';
import type { Definition } from './tenant';
import { KUBERNETES_VERSION } from './upgrade';

/** The parts of a definition as text, by label. */
export type Parts = Record<string, string>;

const SETTINGS = 'Roles, metadata and settings';

export function partsOf(definition: Definition): Parts {
  const settings = ['access', 'metadata', 'instanceTemplate'].flatMap((key) => {
    const value = getIn(definition, key);
    return value && !isEqual(value, {}) ? [toYaml({ [key]: value })] : [];
  });
  return {
    'vcluster.yaml': definition.helmRelease?.values ?? '',
    Objects: definition.objects ?? '',
    [SETTINGS]: settings.join(''),
  };
}

/** Returns the Kubernetes version that a definition sets in its `instanceTemplate`. */
export function definedVersion(parts?: Parts): unknown {
  const settings = parts?.[SETTINGS] ? parseYamlMapping(parts[SETTINGS]) : {};
  return getIn(settings.instanceTemplate, KUBERNETES_VERSION);
}

/** Returns the values as a template sees them. The server's preview knows neither their defaults nor their types. */
export function typedValues(declared: Parameter[], text: string): string {
  const values = readValues(text);
  const typed = declared.reduce((tree, { variable = '', type, defaultValue }) => {
    const value = values?.get(variable) || defaultValue || '';
    const path = variable.split('.');
    if (type === 'boolean') return setIn(tree, path, isTrue(value));
    if (type === 'number') return setIn(tree, path, value ? Number(value) : undefined);
    return setIn(tree, path, value);
  }, {});
  return toYaml(typed);
}

/** What the server needs to render a definition. */
export interface RenderInput {
  source: Definition;
  parameters: string;
  loft: Record<string, string | undefined>;
}

/** Returns the input that renders the template for a manifest, or undefined if the version does not exist. */
export function renderInput(template: Template, manifest: Tenant): RenderInput | undefined {
  const { templateRef, parameters = '', owner, clusterRef } = manifest.spec ?? {};
  const selected = resolveVersion(template, templateRef?.version);
  const { spec } = template;
  const holder = spec?.versions?.length ? spec.versions.find(({ version }) => version === selected) : spec;
  if (!holder) return undefined;

  const { cluster, namespace } = clusterRef ?? {};
  return {
    source: holder.template ?? {},
    parameters: typedValues(parametersOf(template, templateRef?.version), parameters),
    loft: { name: manifest.metadata.name, project: projectOf(manifest), cluster, namespace, ...owner },
  };
}

/** Renders a definition. `render` evaluates one YAML text, and is called for one text at a time. */
export async function renderParts(source: Definition, render: (text: string) => Promise<string>): Promise<Parts> {
  const parts = partsOf(source);
  for (const [label, text] of Object.entries(parts)) {
    if (!text.includes('{{')) continue;
    if (label !== SETTINGS) parts[label] = await render(text);
    // These are strings inside an object, so they are formatted again to be comparable.
    else parts[label] = toYaml(parseYamlMapping(await render(stringify(parseYamlMapping(text), SINGLE_QUOTES))));
  }
  return parts;
}

/** Single quotes leave the double quotes and backslashes of a template action as they are. */
const SINGLE_QUOTES = { lineWidth: 0, defaultStringType: 'QUOTE_SINGLE' } as const;
