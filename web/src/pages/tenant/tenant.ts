import { SPACES, TENANTS, type Resource, type Space, type Tenant } from '@/api/resources';
import type { Action } from '@/api/session';
import { command } from '@/lib/format';
import { paths } from '@/lib/paths';
import { hostOf, isUnschedulable, projectOf } from '@/lib/tenant';

/** Annotation that protects a tenant cluster from deletion. */
export const NON_DELETABLE = 'loft.sh/non-deletable';

/** Returns true for a space. The functions of this module accept one in place of a tenant cluster. */
export function isSpace({ kind }: Tenant): boolean {
  return kind === SPACES.kind;
}

export function kindOf(tenant: Tenant): Resource<Tenant> {
  return isSpace(tenant) ? SPACES : TENANTS;
}

export function nounOf(tenant: Tenant): string {
  return isSpace(tenant) ? 'space' : 'tenant cluster';
}

export function tenantPath(tenant: Tenant, tab?: string): string {
  return (isSpace(tenant) ? paths.space : paths.tenant)(projectOf(tenant), tenant.metadata.name, tab);
}

export function tenantAction(verb: string, tenant: Tenant, subresource?: string): Action {
  const { namespace, name } = tenant.metadata;
  return { verb, resource: kindOf(tenant), namespace, name, subresource };
}

/** Returns the `hanse` command that acts on a tenant cluster. */
export function tenantCommand(verb: string, tenant: Tenant, ...flags: (string | false | undefined)[]): string {
  return command(
    'hanse',
    isSpace(tenant) && 'space',
    ...verb.split(' '),
    tenant.metadata.name,
    '--project',
    projectOf(tenant),
    ...flags,
  );
}

export function terminatingReason(tenant: Tenant): string | false {
  return tenant.metadata.deletionTimestamp !== undefined && `This ${nounOf(tenant)} is being deleted.`;
}

/** Returns why the tenant cluster cannot be deleted now. The server also checks `vcluster.yaml`. */
export function deleteBlocker(tenant: Tenant): string | false {
  const isProtected = tenant.metadata.annotations?.[NON_DELETABLE] === 'true';
  return terminatingReason(tenant) || (isProtected && 'Deletion protection is on. Turn it off under Configuration.');
}

/** Returns why the tenant cluster cannot move to another host. */
export function moveBlocker(tenant: Tenant): string | false {
  if (tenant.status?.helm?.backingStore === 'Cluster') return 'Its state is stored in its connected cluster.';
  return (
    terminatingReason(tenant) || (!hostOf(tenant) && !isUnschedulable(tenant) && 'This tenant cluster has no host yet.')
  );
}

/** The definition of a tenant cluster. */
export type Definition = NonNullable<NonNullable<Tenant['spec']>['template']>;

/** Returns the definition that is in effect: the rendered template, or the inline one. */
export function definitionOf({ spec, status }: Tenant & Space): Definition {
  return status?.virtualCluster ?? status?.space ?? spec?.template ?? {};
}

/** Returns the path of an annotation, for an `Editor`. */
export function annotation(key: string): string[] {
  return ['metadata', 'annotations', key];
}
