/** Builds a path below /ui from segments, leaving out those that are undefined. */
function path(...segments: (string | undefined)[]): string {
  return segments.map((segment) => (segment ? `/${encodeURIComponent(segment)}` : '')).join('');
}

/** Adds search parameters to a path, leaving out empty ones. */
export function withSearch(base: string, search: Record<string, string | undefined>): string {
  const entries = Object.entries(search).filter((entry): entry is [string, string] => Boolean(entry[1]));
  return entries.length > 0 ? `${base}?${new URLSearchParams(entries)}` : base;
}

/** The URLs of objects' pages. `app/routes.ts` maps them to components. */
export const paths = {
  tenant: (project: string, name: string, tab?: string) => path('tenants', project, name, tab),
  newTenant: (search: { project?: string; template?: string } = {}) => withSearch('/tenants/new', search),
  space: (project: string, name: string, tab?: string) => path('spaces', project, name, tab),
  appInstance: (project: string, name: string, tab?: string) => path('apps', project, name, tab),
  project: (name: string, tab?: string) => path('projects', name, tab),
  template: (name: string, tab?: string) => path('templates', name, tab),
  cluster: (name: string, tab?: string) => path('clusters', name, tab),
  user: (name: string, tab?: string) => path('access', 'users', name, tab),
  team: (name: string, tab?: string) => path('access', 'teams', name, tab),
  role: (name: string, tab?: string) => path('access', 'roles', name, tab),
};
