import { useQuery } from '@tanstack/react-query';
import { request } from '@/api/client';
import { useList } from '@/api/live';
import { apiPath, CLUSTERS, PROJECTS, type Cluster, type KubeObject, type Resource } from '@/api/resources';
import { useCan } from '@/api/session';
import { NODE_PROFILES, NODE_TYPES, type AllowedNodes } from '../nodes/kinds';

function useAll<T extends KubeObject>(resource: Resource<T>, enabled: boolean): T[] {
  const { allowed } = useCan(enabled ? { verb: 'list', resource } : undefined);
  return useList(resource, { enabled: enabled && allowed }).items;
}

function useAllowed<T>(project: string | undefined, subresource: string): T | undefined {
  const target = { name: project, subresource };
  const { allowed } = useCan(project ? { verb: 'get', resource: PROJECTS, ...target } : undefined);
  const path = apiPath(PROJECTS, target);
  return useQuery({ queryKey: [path], queryFn: () => request<T>(path), enabled: Boolean(project) && allowed }).data;
}

/** Returns the connected clusters that a project may use, or all without a project. */
export function useClusters(project?: string): Cluster[] {
  const all = useAll(CLUSTERS, !project);
  return useAllowed<{ clusters?: Cluster[] }>(project, 'clusters')?.clusters ?? all;
}

/** Returns the node types and profiles that a project may use, or all without a project. */
export function useNodeChoices(project?: string): AllowedNodes {
  const nodeTypes = useAll(NODE_TYPES, !project);
  const nodeProfiles = useAll(NODE_PROFILES, !project);
  return useAllowed<AllowedNodes>(project, 'nodetypes') ?? { nodeTypes, nodeProfiles };
}
