import { useQuery } from '@tanstack/react-query';
import { request } from '@/api/client';
import {
  apiPath,
  PROJECTS,
  SPACES,
  TENANTS,
  type Cluster,
  type Project,
  type Resource,
  type Template,
} from '@/api/resources';
import { useCan, useCanEach } from '@/api/session';
import { getIn } from '@/lib/json';
import { projectNamespace } from '@/lib/tenant';

/** What a project's members can create. */
export interface Catalog {
  templates: Template[];
  defaultTemplate?: string;
  /** Why the user must choose a template, if that is so. */
  templateRequired?: string;
  loading: boolean;
  error: unknown;
}

/** Reads a subresource of a project. It cannot be watched, so it is read again when the project changes. */
function useSubresource<T>({ metadata }: Project, subresource: string) {
  return useQuery({
    queryKey: ['project-choices', metadata.name, subresource, metadata.generation],
    queryFn: () => request<T>(apiPath(PROJECTS, { name: metadata.name, subresource })),
    placeholderData: (previous, query) => (query?.queryKey[1] === metadata.name ? previous : undefined),
    staleTime: 0,
  });
}

/** The `templates` subresource of a project. */
export interface ProjectTemplates {
  virtualClusterTemplates?: Template[];
  defaultVirtualClusterTemplate?: string;
  spaceTemplates?: Template[];
  defaultSpaceTemplate?: string;
}

/** Returns a project's templates for tenant clusters, or for `SPACES`. */
export function useCatalog(project: Project, resource: Resource = TENANTS): Catalog {
  const { data, error } = useSubresource<ProjectTemplates>(project, 'templates');
  const namespace = projectNamespace(project.metadata.name);
  const isOptional = getIn(project, 'spec.requireTemplate.disabled') === true;
  const exempt = useCan(isOptional ? undefined : { verb: 'create', resource, namespace, subresource: 'restricted' });

  const forSpaces = resource === SPACES;
  return {
    templates: (forSpaces ? data?.spaceTemplates : data?.virtualClusterTemplates) ?? [],
    defaultTemplate: (forSpaces ? data?.defaultSpaceTemplate : data?.defaultVirtualClusterTemplate) || undefined,
    templateRequired: exempt.allowed ? undefined : 'This project requires a template.',
    loading: (!data && !error) || exempt.loading,
    error: data ? undefined : error,
  };
}

/** Returns the connected clusters that a project allows. */
export function useProjectClusters(project: Project): Cluster[] {
  return useSubresource<{ clusters?: Cluster[] }>(project, 'clusters').data?.clusters ?? [];
}

/** Returns the requested project, or else one in which the user may create `resource`, preferring `default`. */
export function useProjectChoice(projects: Project[], requested: string | undefined, resource: Resource = TENANTS) {
  const named = projects.find(({ metadata }) => metadata.name === requested);
  const rank = ({ metadata }: Project) => Number(metadata.name !== 'default');
  const candidates = named ? [] : projects.toSorted((a, b) => rank(a) - rank(b));
  const permissions = useCanEach(
    candidates.map(({ metadata }) => ({
      verb: 'create',
      resource,
      namespace: projectNamespace(metadata.name),
    })),
  );

  const firstPossible = permissions.findIndex(({ allowed, loading }) => allowed || loading);
  const index = firstPossible === -1 ? 0 : firstPossible;
  return { project: named ?? candidates[index], loading: permissions[index]?.loading ?? false };
}
