import { ApiError, MANAGEMENT } from './client';
import type { components } from './generated/schemas';

type Schemas = components['schemas'];
export type ObjectMeta = Schemas['io.k8s.apimachinery.pkg.apis.meta.v1.ObjectMeta'] & { name: string };

/** The fields that every Kubernetes object has. */
export interface KubeObject {
  apiVersion?: string;
  kind?: string;
  metadata: ObjectMeta;
}

/** The object type with the given name in the OpenAPI document. */
export type ObjectOf<Name extends keyof Schemas> = Omit<Schemas[Name], 'metadata'> & KubeObject;

/** A kind of object, and the API that serves it. */
export interface Resource<T extends KubeObject = KubeObject> {
  apiVersion: string;
  kind: string;
  plural: string;
  /** Path of the API, if it is not the management API. See `inTenant`. */
  api?: string;
  /** Never set. It carries the object's type. */
  type?: T;
}

export type Tenant = ObjectOf<'sh.loft.management.v1.VirtualClusterInstance'>;
/** A space has a subset of a tenant cluster's fields, so the two share the code for status, sleep and sharing. */
export type Space = ObjectOf<'sh.loft.management.v1.SpaceInstance'>;
export type Template = ObjectOf<'sh.loft.management.v1.VirtualClusterTemplate'>;
export type Project = ObjectOf<'sh.loft.management.v1.Project'>;
/** The user or team that owns an object. */
export type OwnerRef = NonNullable<NonNullable<Project['spec']>['owner']>;
export type ProjectSecret = ObjectOf<'sh.loft.management.v1.ProjectSecret'>;
export type Cluster = ObjectOf<'sh.loft.management.v1.Cluster'>;
export type ClusterAccess = ObjectOf<'sh.loft.management.v1.ClusterAccess'>;
export type User = ObjectOf<'sh.loft.management.v1.User'>;
export type Team = ObjectOf<'sh.loft.management.v1.Team'>;
export type Role = ObjectOf<'sh.loft.management.v1.ClusterRoleTemplate'>;
export type OwnedAccessKey = ObjectOf<'sh.loft.management.v1.OwnedAccessKey'>;
export type AuditEvent = ObjectOf<'sh.loft.management.v1.Event'>;
export type AccessKey = ObjectOf<'sh.loft.storage.v1.AccessKey'>;
export type Region = ObjectOf<'dev.hanse.v1.Region'>;
export type Server = ObjectOf<'dev.hanse.v1.Server'>;
export type StoreGroup = ObjectOf<'dev.hanse.v1.StoreGroup'>;
export type DeletedProject = ObjectOf<'dev.hanse.v1.DeletedProject'>;
export type DeletedTenant = ObjectOf<'dev.hanse.v1.DeletedVirtualCluster'>;
export type IdentityProvider = ObjectOf<'dev.hanse.v1.IdentityProvider'>;
export type KubeEvent = ObjectOf<'io.k8s.api.v1.Event'>;

export function resource<T extends KubeObject>(apiVersion: string, kind: string, plural: string): Resource<T> {
  return { apiVersion, kind, plural };
}

const LOFT = 'management.loft.sh/v1';
const HANSE = 'hanse.dev/v1';

/** Namespace of the objects that belong to the installation. */
export const PLATFORM_NAMESPACE = 'vcluster-platform';

export const TENANTS = resource<Tenant>(LOFT, 'VirtualClusterInstance', 'virtualclusterinstances');
export const SPACES = resource<Space>(LOFT, 'SpaceInstance', 'spaceinstances');
export const TEMPLATES = resource<Template>(LOFT, 'VirtualClusterTemplate', 'virtualclustertemplates');
export const SPACE_TEMPLATES = resource<Template>(LOFT, 'SpaceTemplate', 'spacetemplates');
export const PROJECTS = resource<Project>(LOFT, 'Project', 'projects');
export const PROJECT_SECRETS = resource<ProjectSecret>(LOFT, 'ProjectSecret', 'projectsecrets');
/** A shared secret has the fields of a project secret, so the two share the code for their values. */
export const SHARED_SECRETS = resource<ProjectSecret>(LOFT, 'SharedSecret', 'sharedsecrets');
export const CLUSTERS = resource<Cluster>(LOFT, 'Cluster', 'clusters');
export const CLUSTER_ACCESSES = resource<ClusterAccess>(LOFT, 'ClusterAccess', 'clusteraccesses');
export const USERS = resource<User>(LOFT, 'User', 'users');
export const TEAMS = resource<Team>(LOFT, 'Team', 'teams');
export const ROLES = resource<Role>(LOFT, 'ClusterRoleTemplate', 'clusterroletemplates');
export const OWNED_ACCESS_KEYS = resource<OwnedAccessKey>(LOFT, 'OwnedAccessKey', 'ownedaccesskeys');
export const AUDIT_EVENTS = resource<AuditEvent>(LOFT, 'Event', 'events');
export const ACCESS_KEYS = resource<AccessKey>('storage.loft.sh/v1', 'AccessKey', 'accesskeys');
export const REGIONS = resource<Region>(HANSE, 'Region', 'regions');
export const SERVERS = resource<Server>(HANSE, 'Server', 'servers');
export const STORE_GROUPS = resource<StoreGroup>(HANSE, 'StoreGroup', 'storegroups');
export const DELETED_PROJECTS = resource<DeletedProject>(HANSE, 'DeletedProject', 'deletedprojects');
export const DELETED_TENANTS = resource<DeletedTenant>(HANSE, 'DeletedVirtualCluster', 'deletedvirtualclusters');
export const IDENTITY_PROVIDERS = resource<IdentityProvider>(HANSE, 'IdentityProvider', 'identityproviders');
export const EVENTS = resource<KubeEvent>('v1', 'Event', 'events');

/** Encodes a path segment. Names can come from a tenant or a link, and browsers resolve `..` before they send it. */
function segment(value: string): string {
  if (/^\.{0,2}$/.test(value)) throw new ApiError(400, `"${value}" is not a valid name.`);
  return encodeURIComponent(value);
}

/** Returns the path of a tenant cluster's Kubernetes API. */
export function tenantApi(project: string, name: string): string {
  return `/kubernetes/project/${segment(project)}/virtualcluster/${segment(name)}`;
}

/** Returns the path of a space's Kubernetes API. */
export function spaceApi(project: string, name: string): string {
  return `/kubernetes/project/${segment(project)}/space/${segment(name)}`;
}

/** Returns the same kind inside a tenant cluster. */
export function inTenant<T extends KubeObject>(kind: Resource<T>, project: string, name: string): Resource<T> {
  return { ...kind, api: tenantApi(project, name) };
}

export function apiGroup({ apiVersion }: Resource): string {
  return apiVersion.includes('/') ? (apiVersion.split('/')[0] ?? '') : '';
}

/** The part of an API path that selects objects. */
export interface Target {
  namespace?: string;
  name?: string;
  subresource?: string;
}

/** Returns the API path of a collection, an object or a subresource. */
export function apiPath(kind: Resource, { namespace, name, subresource }: Target = {}): string {
  const segments = [apiGroup(kind) ? 'apis' : 'api', ...kind.apiVersion.split('/')];
  if (namespace) segments.push('namespaces', namespace);
  segments.push(kind.plural);
  if (name !== undefined) segments.push(name);
  if (subresource) segments.push(subresource);
  return `${kind.api ?? MANAGEMENT}/${segments.map(segment).join('/')}`;
}

/** Returns the API path of an object or of one of its subresources. */
export function objectPath(kind: Resource, { metadata }: KubeObject, subresource?: string): string {
  return apiPath(kind, { namespace: metadata.namespace, name: metadata.name, subresource });
}

/** Returns a key that identifies an object within its kind. */
export function objectKey({ metadata }: KubeObject): string {
  return `${metadata.namespace ?? ''}/${metadata.name}`;
}

/** kubectl's copy of the manifest that it last applied. It is long, and repeats the values of a secret. */
const LAST_APPLIED = 'kubectl.kubernetes.io/last-applied-configuration';

/** Returns an object as a user would write it: without its status and the metadata that tools maintain. */
export function toManifest<T extends KubeObject>(object: T): T {
  const { apiVersion, kind, metadata, status: _status, ...rest } = object as T & { status?: unknown };
  const { name, namespace, labels } = metadata;
  const { [LAST_APPLIED]: _applied, ...written } = metadata.annotations ?? {};
  const annotations = Object.keys(written).length > 0 ? written : undefined;
  const kept = Object.entries({ name, namespace, labels, annotations }).filter(([, value]) => value !== undefined);
  return { apiVersion, kind, metadata: Object.fromEntries(kept), ...rest } as unknown as T;
}
