import { paths } from '@/lib/paths';
import { projectOf } from '@/lib/tenant';

interface Entry {
  name: string;
  assignedVia?: { kind: string; name: string; owner?: boolean };
}

/** The response of `users/permissions` and `teams/permissions`. */
export interface PermissionReport {
  managementRoles?: Entry[];
  projectMemberships?: (Entry & { role: { name: string } })[];
  virtualClusterRoles?: (Entry & { namespace: string; role: string })[];
  clusterAccessRoles?: (Entry & { clusters: { name: string }[] })[];
}

/** One role of a user or team, where it applies, and where it comes from. */
export interface Grant {
  type: string;
  target: string;
  link?: string;
  role: string;
  via: string;
}

/** `team` is the team whose report this is, if any. Its own roles are direct. */
export function grants(report: PermissionReport, team?: string): Grant[] {
  const via = ({ assignedVia: source }: Entry) => {
    if (!source || source.kind === 'User' || (source.kind === 'Team' && source.name === team)) {
      return source?.owner ? 'Owner' : 'Direct';
    }
    return `${source.kind} ${source.name}${source.owner ? ' (owner)' : ''}`;
  };

  const all: Grant[] = [
    ...(report.managementRoles ?? []).map((entry) => ({
      type: 'Installation',
      target: 'Whole installation',
      role: entry.name,
      via: via(entry),
    })),
    ...(report.projectMemberships ?? []).map((entry) => ({
      type: 'Project',
      target: entry.name,
      link: paths.project(entry.name),
      role: entry.role.name,
      via: via(entry),
    })),
    ...(report.virtualClusterRoles ?? []).map((entry) => {
      const project = projectOf({ metadata: entry });
      const link = paths.tenant(project, entry.name);
      // The report does not distinguish a share from a role in the project.
      const source = via(entry) === 'Direct' ? 'Project role or share' : via(entry);
      return { type: 'Tenant cluster', target: `${project}/${entry.name}`, link, role: entry.role, via: source };
    }),
    ...(report.clusterAccessRoles ?? []).flatMap((entry) =>
      entry.clusters.map(({ name }) => ({
        type: 'Connected cluster',
        target: name === '*' ? 'All clusters' : name,
        role: entry.name,
        via: via(entry),
      })),
    ),
  ];

  const distinct = new Map(all.map((grant) => [JSON.stringify(grant), grant]));
  return [...distinct.values()];
}
