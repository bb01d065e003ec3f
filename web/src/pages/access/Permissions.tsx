import { useQuery } from '@tanstack/react-query';
import { ShieldCheck } from 'lucide-react';
import { useMemo } from 'react';
import { request } from '@/api/client';
import { apiPath, TEAMS, USERS } from '@/api/resources';
import { AppLink, LinkButton } from '@/components/AppLink';
import { EmptyState } from '@/components/states';
import { DataTable, type Column } from '@/components/table/DataTable';
import { withSearch } from '@/lib/paths';
import { grants, type Grant, type PermissionReport } from './grants';
import { ADMIN_GROUP, ADMIN_ROLE } from './roles/model';
import type { Subject } from './subjects';

const COLUMNS: Column<Grant>[] = [
  {
    id: 'target',
    header: 'Applies to',
    value: ({ target }) => target,
    cell: ({ target, link }) => (link ? <AppLink to={link}>{target}</AppLink> : target),
  },
  { id: 'type', header: 'Type', width: 140, facet: true, value: ({ type }) => type },
  { id: 'role', header: 'Role', value: ({ role }) => role },
  { id: 'via', header: 'Source', width: 180, facet: true, value: ({ via }) => via },
];

/** The report leaves out what a group grants. */
const ADMIN_GRANT = {
  type: 'Installation',
  target: 'Whole installation',
  role: ADMIN_ROLE,
  via: `Group ${ADMIN_GROUP}`,
};

/** Every role of a user or team, with its source. `groups` are the user's own groups. */
export function Permissions({ subject: { kind, name }, groups }: { subject: Subject; groups?: string[] }) {
  const path = apiPath(kind === 'User' ? USERS : TEAMS, { name, subresource: 'permissions' });
  const { data, isPending, error } = useQuery({
    queryKey: [path],
    queryFn: () => request<PermissionReport>(path),
    staleTime: 0,
  });

  const isAdmin = groups?.includes(ADMIN_GROUP);
  const items = useMemo(() => {
    const reported = grants(data ?? {}, kind === 'Team' ? name : undefined);
    return isAdmin ? [ADMIN_GRANT, ...reported] : reported;
  }, [data, isAdmin, kind, name]);

  return (
    <DataTable
      label="Permissions"
      list={{ items, loading: isPending, error }}
      columns={COLUMNS}
      rowKey={(grant) => JSON.stringify(grant)}
      toolbar={
        <LinkButton variant="default" to={withSearch('/access/review', { user: kind === 'User' ? name : undefined })}>
          Check a permission
        </LinkButton>
      }
      empty={
        <EmptyState icon={ShieldCheck} title="No roles yet">
          To grant access, add {name} to the members of a{' '}
          <AppLink to="/projects" underline="always">
            project
          </AppLink>
          .
        </EmptyState>
      }
    />
  );
}
