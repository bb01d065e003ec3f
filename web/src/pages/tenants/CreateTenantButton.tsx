import { Plus } from 'lucide-react';
import { useList } from '@/api/live';
import { PROJECTS, TENANTS } from '@/api/resources';
import { useDenialOfAll } from '@/api/session';
import { ActionButton } from '@/components/actions';
import { useGo } from '@/lib/navigation';
import { paths } from '@/lib/paths';
import { projectNamespace } from '@/lib/tenant';

interface Props {
  project?: string;
  template?: string;
  variant?: 'default';
}

/** The button that opens Create a tenant cluster. It is disabled if no project lets the user create one. */
export function CreateTenantButton({ project, template, variant }: Props) {
  const projects = useList(PROJECTS, { enabled: !project });
  const names = project ? [project] : projects.items.map(({ metadata }) => metadata.name);
  const denial = useDenialOfAll(
    names.map((name) => ({ verb: 'create', resource: TENANTS, namespace: projectNamespace(name) })),
  );
  const go = useGo();
  return (
    <ActionButton
      icon={Plus}
      variant={variant}
      disabledReason={denial}
      onClick={() => go(paths.newTenant({ project, template }))}
    >
      Create tenant cluster
    </ActionButton>
  );
}
