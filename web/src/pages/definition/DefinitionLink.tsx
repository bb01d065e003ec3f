import { Text } from '@mantine/core';
import { TEMPLATES, type Tenant } from '@/api/resources';
import { useCan } from '@/api/session';
import { LinkButton } from '@/components/AppLink';
import { paths, withSearch } from '@/lib/paths';
import { tenantPath } from '../tenant/tenant';

interface Props {
  tenant: Tenant;
  section: 'pools' | 'snapshots';
  children: string;
}

/** A link to the form that sets a part of a tenant cluster's `vcluster.yaml`, or else a note on who can set it. */
export function DefinitionLink({ tenant, section, children }: Props) {
  const template = tenant.spec?.templateRef?.name;
  const edit = useCan(template ? { verb: 'patch', resource: TEMPLATES, name: template } : undefined);

  if (edit.loading) return null;
  if (!edit.allowed) {
    return <Text c="dimmed">The template {template} sets this. Ask an administrator to change it.</Text>;
  }

  const page = template ? paths.template(template) : tenantPath(tenant, 'configuration');
  return (
    <LinkButton variant="default" to={withSearch(page, { open: section })}>
      {template ? `${children} in the template` : children}
    </LinkButton>
  );
}
