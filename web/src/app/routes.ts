import {
  Activity,
  BookOpen,
  Boxes,
  Coins,
  DoorOpen,
  FolderKanban,
  Globe,
  Gpu,
  HardDrive,
  KeyRound,
  LayoutDashboard,
  LayoutPanelTop,
  LayoutTemplate,
  LifeBuoy,
  LockKeyhole,
  LogIn,
  Package,
  ScrollText,
  Server,
  ShieldCheck,
  ShieldQuestionMark,
  SquareDashed,
  Stethoscope,
  User,
  Users,
  type LucideIcon,
} from 'lucide-react';
import type { ComponentType } from 'react';
import * as api from '@/api/resources';
import type { Action } from '@/api/session';

type Load = () => Promise<{ default: ComponentType }>;

/** The pages inside the shell, by path below /ui. `$name` is a parameter, and `{-$tab}` an optional one. */
export const ROUTES: Record<string, Load> = {
  '/': () => import('@/pages/overview/OverviewPage'),
  '/tenants': () => import('@/pages/tenants/TenantsPage'),
  '/tenants/new': () => import('@/pages/create-tenant/CreateTenantPage'),
  '/tenants/$project/$name/{-$tab}': () => import('@/pages/tenant/TenantPage'),

  '/spaces': () => import('@/pages/spaces/SpacesPage'),
  '/spaces/$project/$name/{-$tab}': () => import('@/pages/spaces/SpacePage'),
  '/apps/{-$tab}': () => import('@/pages/apps/AppsPage'),
  '/apps/$project/$name/{-$tab}': () => import('@/pages/apps/AppInstancePage'),

  '/projects': () => import('@/pages/projects/ProjectsPage'),
  '/projects/$name/{-$tab}': () => import('@/pages/projects/ProjectPage'),
  '/templates': () => import('@/pages/templates/TemplatesPage'),
  '/templates/$name/{-$tab}': () => import('@/pages/templates/TemplatePage'),
  '/space-templates': () => import('@/pages/spaces/SpaceTemplatesPage'),
  '/load': () => import('@/pages/load/LoadPage'),
  '/cost/{-$tab}': () => import('@/pages/cost/CostPage'),

  '/clusters': () => import('@/pages/clusters/ClustersPage'),
  '/clusters/$name/{-$tab}': () => import('@/pages/clusters/ClusterPage'),
  '/regions': () => import('@/pages/regions/RegionsPage'),
  '/operations': () => import('@/pages/operations/OperationsPage'),
  '/versions': () => import('@/pages/versions/VersionsPage'),
  '/failover/{-$tab}': () => import('@/pages/failover/FailoverPage'),
  '/nodes/{-$tab}': () => import('@/pages/nodes/NodesPage'),
  '/nodes/providers/$name/{-$tab}': () => import('@/pages/nodes/providers/ProviderPage'),
  '/gpus/{-$tab}': () => import('@/pages/gpus/GpusPage'),

  '/access/users': () => import('@/pages/access/UsersPage'),
  '/access/users/$name/{-$tab}': () => import('@/pages/access/UserPage'),
  '/access/teams': () => import('@/pages/access/TeamsPage'),
  '/access/teams/$name/{-$tab}': () => import('@/pages/access/TeamPage'),
  '/access/roles': () => import('@/pages/access/RolesPage'),
  '/access/roles/$name/{-$tab}': () => import('@/pages/access/RolePage'),
  '/access/clusters': () => import('@/pages/access/ClusterAccessPage'),
  '/access/keys': () => import('@/pages/access/AccessKeysPage'),
  '/access/secrets': () => import('@/pages/shared-secrets/SharedSecretsPage'),
  '/access/providers': () => import('@/pages/access/ProvidersPage'),
  '/access/review': () => import('@/pages/access/ReviewPage'),
  '/profile/{-$tab}': () => import('@/pages/profile/ProfilePage'),

  '/audit': () => import('@/pages/audit/AuditPage'),
  '/api-reference/{-$tab}': () => import('@/pages/api-reference/ReferencePage'),
  '/api-reference/$group/$name': () => import('@/pages/api-reference/KindPage'),
};

/** The pages that need no session. */
export const PUBLIC_ROUTES: Record<string, Load> = {
  '/sign-in': () => import('@/pages/sign-in/SignInPage'),
  '/reset-password': () => import('@/pages/sign-in/ResetPasswordPage'),
};

/** An entry of the sidebar and the command palette. */
export interface NavigationItem {
  label: string;
  to: string;
  icon: LucideIcon;
  /** Key that opens the page when pressed after `g`. */
  key?: string;
  /** The sidebar hides the entry from users who may not take this action. */
  requires?: Action;
  /** The sidebar shows the entry only to administrators. */
  administrators?: boolean;
}

const list = (resource: api.Resource): Action => ({ verb: 'list', resource });

export const NAVIGATION: { title?: string; items: NavigationItem[] }[] = [
  {
    items: [
      { label: 'Overview', to: '/', icon: LayoutDashboard, key: 'o' },
      { label: 'Tenant clusters', to: '/tenants', icon: Boxes, key: 't' },
      { label: 'Spaces', to: '/spaces', icon: SquareDashed, key: 's' },
      { label: 'Apps', to: '/apps', icon: Package },
      { label: 'Projects', to: '/projects', icon: FolderKanban, key: 'p' },
      { label: 'Templates', to: '/templates', icon: LayoutTemplate, key: 'm' },
      { label: 'Space templates', to: '/space-templates', icon: LayoutPanelTop, requires: list(api.SPACE_TEMPLATES) },
      { label: 'Load', to: '/load', icon: Activity },
      { label: 'Cost', to: '/cost', icon: Coins },
    ],
  },
  {
    title: 'Infrastructure',
    items: [
      { label: 'Connected clusters', to: '/clusters', icon: Server, key: 'c', requires: list(api.CLUSTERS) },
      { label: 'Regions', to: '/regions', icon: Globe, key: 'r', requires: list(api.SERVERS) },
      { label: 'Operations', to: '/operations', icon: Stethoscope, administrators: true },
      { label: 'Failover', to: '/failover', icon: LifeBuoy },
      { label: 'Nodes', to: '/nodes', icon: HardDrive },
      { label: 'GPUs', to: '/gpus', icon: Gpu },
    ],
  },
  {
    title: 'Access',
    items: [
      { label: 'Users', to: '/access/users', icon: User, key: 'u', requires: list(api.USERS) },
      { label: 'Teams', to: '/access/teams', icon: Users, requires: list(api.TEAMS) },
      { label: 'Roles', to: '/access/roles', icon: ShieldCheck, requires: list(api.ROLES) },
      { label: 'Cluster access', to: '/access/clusters', icon: DoorOpen, requires: list(api.CLUSTER_ACCESSES) },
      { label: 'Access keys', to: '/access/keys', icon: KeyRound, key: 'k' },
      {
        label: 'Shared secrets',
        to: '/access/secrets',
        icon: LockKeyhole,
        requires: { ...list(api.SHARED_SECRETS), namespace: api.PLATFORM_NAMESPACE },
      },
      { label: 'Identity providers', to: '/access/providers', icon: LogIn, requires: list(api.IDENTITY_PROVIDERS) },
      { label: 'Permission checks', to: '/access/review', icon: ShieldQuestionMark },
      { label: 'Audit log', to: '/audit', icon: ScrollText, key: 'a', requires: list(api.AUDIT_EVENTS) },
      { label: 'API reference', to: '/api-reference', icon: BookOpen },
    ],
  },
];
