/** Every page and tab, by name, with a path below /ui that shows the demo data. */
export const PAGES: Record<string, string> = {
  overview: '/',

  'tenant-clusters': '/tenants',
  'deleted-tenants': '/tenants?deleted=true',
  'create-tenant': '/tenants/new?project=ml-research',
  'create-tenant-parameters': '/tenants/new?project=ml-research&template=ml-workspace&step=parameters',
  'create-tenant-review': '/tenants/new?project=payments&template=standard&step=review',
  'create-tenant-progress': '/tenants/new?project=default&name=demo&step=progress',

  tenant: '/tenants/default/demo',
  'tenant-connect': '/tenants/default/demo?dialog=connect',
  'tenant-sleeping': '/tenants/ml-research/vision-eval',
  'tenant-configuration': '/tenants/default/demo/configuration',
  'tenant-upgrade': '/tenants/ml-research/vision-eval/upgrade',
  'tenant-sleep': '/tenants/default/demo/sleep',
  'tenant-sharing': '/tenants/ml-research/vision-eval/sharing',

  audit: '/audit',

  projects: '/projects',

  regions: '/regions',

  users: '/access/users',
  'user-create': '/access/users?create=true',
  user: '/access/users/bob',
  'user-teams': '/access/users/bob/teams',
  'user-settings': '/access/users/bob/settings',
  teams: '/access/teams',
  team: '/access/teams/research',
  'team-settings': '/access/teams/research/settings',
  roles: '/access/roles',
  'role-create': '/access/roles?create=true',
  role: '/access/roles/loft-management-project-user',
  'role-assignments': '/access/roles/loft-management-project-user/assignments',
  'access-keys': '/access/keys',
  'access-key-create': '/access/keys?create=true',
  'identity-providers': '/access/providers',
  'identity-provider-create': '/access/providers?create=true',
  'permission-checks': '/access/review?project=ml-research&user=chen',
  profile: '/profile',
  'profile-sessions': '/profile/sessions',
};
