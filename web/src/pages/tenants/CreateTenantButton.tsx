import { Plus } from 'lucide-react';
import { TENANTS } from '@/api/resources';
import { ActionButton } from '@/components/actions';
import { useGo } from '@/lib/navigation';
import { paths } from '@/lib/paths';
import { useCreationDenial } from '../projects/useCreationDenial';

interface Props {
  project?: string;
  template?: string;
  variant?: 'default';
}

/** The button that opens Create a tenant cluster. It is disabled if no project lets the user create one. */
export function CreateTenantButton({ project, template, variant }: Props) {
  const denial = useCreationDenial(TENANTS, project);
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
