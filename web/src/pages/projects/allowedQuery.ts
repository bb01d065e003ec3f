import { request } from '@/api/client';
import { objectPath, PROJECTS, type Cluster, type Project, type Template } from '@/api/resources';
import type { AllowedNodes } from '../nodes/kinds';

interface Allowed {
  templates: { virtualClusterTemplates?: Template[] };
  clusters: { clusters?: Cluster[] };
  nodetypes: AllowedNodes;
}

/** Returns the query for what a project may use. Unlike the lists of those kinds, every member can read it. */
export function allowedQuery<K extends keyof Allowed>(project: Project, subresource: K) {
  return {
    queryKey: ['project-allows', subresource, project.metadata.uid, project.metadata.generation],
    queryFn: () => request<Allowed[K]>(objectPath(PROJECTS, project, subresource)),
  };
}
