/** Every page and tab, by name, with a path below /ui that shows the demo data. */
export const PAGES: Record<string, string> = {
  overview: '/',

  'tenant-clusters': '/tenants',

  tenant: '/tenants/default/demo',

  audit: '/audit',

  projects: '/projects',

  regions: '/regions',

  users: '/access/users',
};
