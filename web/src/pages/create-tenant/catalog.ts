import { useQuery } from '@tanstack/react-query';
import { request } from '@/api/client';
import { apiPath, PROJECTS, TENANTS, type Cluster, type Project, type Template } from '@/api/resources';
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

export function useCatalog(project: Project): Catalog {
  type Templates = { virtualClusterTemplates?: Template[]; defaultVirtualClusterTemplate?: string };
  const { data, error } = useSubresource<Templates>(project, 'templates');
  const namespace = projectNamespace(project.metadata.name);
  const isOptional = getIn(project, 'spec.requireTemplate.disabled') === true;
  const exempt = useCan(
    isOptional ? undefined : { verb: 'create', resource: TENANTS, namespace, subresource: 'restricted' },
  );
  return {
    templates: data?.virtualClusterTemplates ?? [],
    defaultTemplate: data?.defaultVirtualClusterTemplate || undefined,
    templateRequired: exempt.allowed ? undefined : 'This project requires a template.',
    loading: (!data && !error) || exempt.loading,
    error: data ? undefined : error,
  };
}

/** Returns the connected clusters that a project allows. */
export function useProjectClusters(project: Project): Cluster[] {
  return useSubresource<{ clusters?: Cluster[] }>(project, 'clusters').data?.clusters ?? [];
}

/** Returns the requested project, or else one in which the user may create tenant clusters, preferring `default`. */
export function useProjectChoice(projects: Project[], requested: string | undefined) {
  const named = projects.find(({ metadata }) => metadata.name === requested);
  const rank = ({ metadata }: Project) => Number(metadata.name !== 'default');
  const candidates = named ? [] : projects.toSorted((a, b) => rank(a) - rank(b));
  const permissions = useCanEach(
    candidates.map(({ metadata }) => ({
      verb: 'create',
      resource: TENANTS,
      namespace: projectNamespace(metadata.name),
    })),
  );
  const index = Math.max(
    0,
    permissions.findIndex(({ allowed, loading }) => allowed || loading),
  );
  return { project: named ?? candidates[index], loading: permissions[index]?.loading ?? false };
}
