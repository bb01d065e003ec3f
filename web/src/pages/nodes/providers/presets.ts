/** The example providers of `deploy/examples/nodes`, as starting points of the form. */

import awsEnvironment from '@node-examples/aws/environment/main.tf?raw';
import awsModule from '@node-examples/aws/main.tf?raw';
import aws from '@node-examples/aws/provider.yaml?raw';
import azureEnvironment from '@node-examples/azure/environment/main.tf?raw';
import azureModule from '@node-examples/azure/main.tf?raw';
import azure from '@node-examples/azure/provider.yaml?raw';
import gcpEnvironment from '@node-examples/gcp/environment/main.tf?raw';
import gcpModule from '@node-examples/gcp/main.tf?raw';
import gcp from '@node-examples/gcp/provider.yaml?raw';
import { getIn, setIn } from '@/lib/json';
import { parseYamlMapping } from '@/lib/yaml';
import type { NodeProvider } from '../kinds';

const MODULE = 'spec.terraform.nodeTemplate';
const ENVIRONMENT = 'spec.terraform.nodeEnvironmentTemplate.infrastructure';
/** Properties whose example value works in any account. */
const PORTABLE = /\/(region|zone|location)$/;

/** Returns the provider with the module at `path` inline, so that it needs no repository. */
function withInline(provider: NodeProvider, path: string, source: string): NodeProvider {
  return setIn(setIn(provider, `${path}.git`, undefined), `${path}.inline`, source);
}

function preset(label: string, manifest: string, module: string, environment: string) {
  const example = parseYamlMapping(manifest) as unknown as NodeProvider;
  const entries = Object.entries(example.spec?.properties ?? {});
  const properties = Object.fromEntries(entries.map(([key, value]) => [key, PORTABLE.test(key) ? value : '']));
  const inline = withInline(withInline(example, MODULE, module), ENVIRONMENT, environment);
  const credentials = /^# (The SharedSecret .*)$/m.exec(manifest)?.[1]?.replace(/ has /, ' must have ');
  return { label, module, credentials, provider: setIn(inline, 'spec.properties', properties) };
}

export const PRESETS = [
  preset('AWS', aws, awsModule, awsEnvironment),
  preset('Google Cloud', gcp, gcpModule, gcpEnvironment),
  preset('Azure', azure, azureModule, azureEnvironment),
];

/** Returns the preset whose module a provider has, by its title. The user may have adapted the rest. */
export function presetOf(provider: NodeProvider) {
  const title = (module: unknown) => String(module).split('\n', 1)[0];
  return PRESETS.find(({ module }) => title(module) === title(getIn(provider, `${MODULE}.inline`)));
}

/** Returns the draft with the settings of a preset. It keeps the names that the user has entered. */
export function withPreset(draft: NodeProvider, label: string | null): NodeProvider {
  const { provider } = PRESETS.find((each) => each.label === label) ?? {};
  if (!provider) return draft;
  const isNamed = draft.metadata.name && draft.metadata.name !== presetOf(draft)?.provider.metadata.name;
  const metadata = isNamed ? draft.metadata : { ...draft.metadata, name: provider.metadata.name };
  return { ...draft, metadata, spec: setIn(provider.spec, 'displayName', draft.spec?.displayName) };
}

/** Names a property of the draft's preset that is still empty. The server accepts that, but no machine would start. */
export function missingProperty(draft: NodeProvider): string | undefined {
  const keys = Object.keys(presetOf(draft)?.provider.spec?.properties ?? {});
  const empty = keys.find((key) => getIn(draft, ['spec', 'properties', key]) === '');
  return empty && `Enter the shared property ${empty} first.`;
}
