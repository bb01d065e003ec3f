import { useList } from '@/api/live';
import { PROJECTS, type Resource } from '@/api/resources';
import { useDenialOfAll } from '@/api/session';
import { projectNamespace } from '@/lib/tenant';

/** Returns why the user may not create objects of a kind in `project`, or without one, in any project. */
export function useCreationDenial(resource: Resource, project?: string): string | undefined {
  const projects = useList(PROJECTS, { enabled: !project });
  const names = project ? [project] : projects.items.map(({ metadata }) => metadata.name);
  return useDenialOfAll(names.map((name) => ({ verb: 'create', resource, namespace: projectNamespace(name) })));
}
