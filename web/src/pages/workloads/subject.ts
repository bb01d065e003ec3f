import type { KubeObject, Resource, Tenant } from '@/api/resources';
import { command } from '@/lib/format';
import { tenantCommand } from '../tenant/tenant';
import type { Kind } from './kinds';

/** The object that the drawer shows. `namespace` and `name` are valid path segments, but `object` can be anything. */
export interface Subject {
  tenant: Tenant;
  /** Path of the tenant cluster's API. */
  api: string;
  kind: Kind;
  resource: Resource;
  namespace?: string;
  name: string;
  object: KubeObject;
}

type Named = Pick<Subject, 'tenant' | 'kind' | 'namespace' | 'name'>;

/**
 * Returns the commands that connect to the tenant cluster and run kubectl on the object. The kind comes first in every
 * argument that has a name, so that a name cannot pass for a flag.
 */
export function kubectl(
  { tenant, kind, namespace, name }: Named,
  words: (string | false | undefined)[],
  run?: string[],
) {
  const scope = namespace ? ['-n', namespace] : [];
  const rest = run ? ['--', ...run] : [];
  return `${tenantCommand('connect', tenant)} && ${command('kubectl', ...scope, ...words, `${kind.id}/${name}`, ...rest)}`;
}
