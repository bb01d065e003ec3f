import { Select } from '@mantine/core';
import { skipToken, useQuery } from '@tanstack/react-query';
import { useList } from '@/api/live';
import { PROJECTS, type KubeObject, type Resource } from '@/api/resources';
import { useCan } from '@/api/session';
import { useSearchParams } from '@/lib/navigation';
import { allowedQuery } from '../projects/allowedQuery';
import type { AllowedNodes } from './kinds';

/** Time between two reads of what a project may use, which cannot be watched. */
const INTERVAL_MS = 15_000;

/**
 * Returns all node types or profiles to those who may list them. Others get those that one of their projects may use,
 * and a control that chooses the project.
 */
export function useCatalog<T extends KubeObject>(resource: Resource<T>, pick: (all: AllowedNodes) => T[] | undefined) {
  const [params, update] = useSearchParams();
  const { allowed, loading } = useCan({ verb: 'list', resource });
  const all = useList(resource, { enabled: allowed });

  const projects = useList(PROJECTS, { enabled: !allowed && !loading });
  const project = projects.items.find(({ metadata }) => metadata.name === params.project) ?? projects.items[0];
  const query = project && allowedQuery(project, 'nodetypes');
  const { data, error, isLoading } = useQuery<AllowedNodes>({
    queryKey: query?.queryKey ?? ['project-allows'],
    queryFn: query?.queryFn ?? skipToken,
    refetchInterval: INTERVAL_MS,
  });

  if (allowed) return { list: all, isComplete: true };

  const list = {
    items: (data && pick(data)) ?? [],
    loading: loading || projects.loading || isLoading,
    error: projects.error ?? error,
  };
  const projectSelect = project && (
    <Select
      aria-label="Project"
      w={200}
      data={projects.items.map(({ metadata }) => ({ value: metadata.name, label: `Project ${metadata.name}` }))}
      value={project.metadata.name}
      onChange={(name) => update({ project: name ?? undefined })}
    />
  );
  return { list, isComplete: false, projectSelect };
}
