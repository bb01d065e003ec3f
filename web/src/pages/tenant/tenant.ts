import { TENANTS, type Tenant } from '@/api/resources';
import type { Action } from '@/api/session';
import { command } from '@/lib/format';
import { paths } from '@/lib/paths';
import { projectOf } from '@/lib/tenant';

/** Annotation that protects a tenant cluster from deletion. */
export const NON_DELETABLE = 'loft.sh/non-deletable';

export function tenantPath(tenant: Tenant, tab?: string): string {
  return paths.tenant(projectOf(tenant), tenant.metadata.name, tab);
}

export function tenantAction(verb: string, { metadata }: Tenant, subresource?: string): Action {
  return { verb, resource: TENANTS, namespace: metadata.namespace, name: metadata.name, subresource };
}

/** Returns the `hanse` command that acts on a tenant cluster. */
export function tenantCommand(verb: string, tenant: Tenant, ...flags: (string | false | undefined)[]): string {
  return command('hanse', verb, tenant.metadata.name, '--project', projectOf(tenant), ...flags);
}

export function terminatingReason({ metadata }: Tenant): string | false {
  return metadata.deletionTimestamp !== undefined && 'This tenant cluster is being deleted.';
}

/** Returns why the tenant cluster cannot be deleted now. The server also checks `vcluster.yaml`. */
export function deleteBlocker(tenant: Tenant): string | false {
  const isProtected = tenant.metadata.annotations?.[NON_DELETABLE] === 'true';
  return terminatingReason(tenant) || (isProtected && 'Deletion protection is on. Turn it off under Configuration.');
}

/** The fields of a tenant cluster's definition that the page reads. The OpenAPI document leaves them open. */
export interface Definition {
  helmRelease?: { values?: string };
  objects?: string;
  access?: { defaultClusterRole?: string; rules?: { clusterRole?: string; users?: string[]; teams?: string[] }[] };
}

/** Returns the definition that is in effect: the rendered template, or the inline one. */
export function definitionOf({ spec, status }: Tenant): Definition {
  return (status?.virtualCluster ?? spec?.template ?? {}) as Definition;
}

/** Returns the path of an annotation, for an `Editor`. */
export function annotation(key: string): string[] {
  return ['metadata', 'annotations', key];
}
