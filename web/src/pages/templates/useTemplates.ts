import { useQueries } from '@tanstack/react-query';
import { useList } from '@/api/live';
import { PROJECTS, TEMPLATES, type Template } from '@/api/resources';
import { useCan } from '@/api/session';
import { allowedQuery } from '../projects/allowedQuery';

/** Most projects whose templates are read for a user who may not list templates. */
const MAX_PROJECTS = 100;

interface Templates {
  items: Template[];
  loading: boolean;
  error?: unknown;
}

/** Returns the templates that the user's projects allow. They have no UID and no status. */
export function useProjectTemplates(enabled: boolean): Templates {
  const projects = useList(PROJECTS, { enabled });
  return useQueries({
    queries: projects.items.slice(0, MAX_PROJECTS).map((project) => allowedQuery(project, 'templates')),
    combine: (results) => {
      const all = results.flatMap(({ data }) => data?.virtualClusterTemplates ?? []);
      const items = [...new Map(all.map((template) => [template.metadata.name, template])).values()];
      const error = projects.error ?? results.find((result) => result.error)?.error;
      const loading = projects.loading || results.some(({ isPending }) => isPending);
      return { items, loading, error: items.length === 0 ? error : undefined };
    },
  });
}

/** Returns all templates if the user may list them, and otherwise those that the user's projects allow. */
export function useTemplates(): Templates {
  const { allowed, loading } = useCan({ verb: 'list', resource: TEMPLATES });
  const listed = useList(TEMPLATES, { enabled: allowed });
  const offered = useProjectTemplates(!allowed && !loading);

  if (loading) return { items: [], loading };
  return allowed ? listed : offered;
}
