import { Menu } from '@mantine/core';
import { Plus, Trash2 } from 'lucide-react';
import { request } from '@/api/client';
import { apiPath, PROJECTS, TENANTS, type Project, type Tenant } from '@/api/resources';
import type { Action } from '@/api/session';
import { remove } from '@/api/write';
import { ActionMenuItem } from '@/components/actions';
import { confirm } from '@/components/ConfirmDialog';
import { notifySuccess } from '@/components/notify';
import { command, plural } from '@/lib/format';
import { useGo } from '@/lib/navigation';
import { paths } from '@/lib/paths';
import { projectNamespace } from '@/lib/tenant';
import { NON_DELETABLE } from './policy';

/** Most tenant clusters that the confirmation of a deletion names. */
const MAX_NAMED = 10;

/** Returns the permission to change a field of a project that has a subresource of its own, such as `quotas`. */
export function changeField({ metadata }: Project, field: string): Action {
  return { verb: 'update', resource: PROJECTS, name: metadata.name, subresource: field };
}

/** Returns why nothing can be added to the project, if it is being deleted. */
export function terminatingReason({ metadata }: Project): string | false {
  return Boolean(metadata.deletionTimestamp) && 'The project is being deleted.';
}

/** Returns the properties of a button or menu item that opens the page for a new tenant cluster. */
export function useCreateTenant(project: Project) {
  const go = useGo();
  const { name } = project.metadata;
  return {
    icon: Plus,
    requires: { verb: 'create', resource: TENANTS, namespace: projectNamespace(name) },
    disabledReason: terminatingReason(project),
    onClick: () => go(paths.newTenant({ project: name })),
  };
}

async function deleteProject(project: Project, onDeleted: () => void): Promise<void> {
  const { name } = project.metadata;
  // A user who may delete the project need not be allowed to list its contents.
  const tenants = await request<{ items: Tenant[] }>(apiPath(TENANTS, { namespace: projectNamespace(name) })).then(
    ({ items }) => items.map(({ metadata }) => metadata.name),
    () => [],
  );
  const named = tenants.slice(0, MAX_NAMED).join(', ') + (tenants.length > MAX_NAMED ? ' and more' : '');
  const contents = tenants.length > 0 ? `, including ${plural(tenants.length, 'tenant cluster')}: ${named}` : '';
  confirm({
    title: `Delete project ${name}?`,
    body: `This deletes the project and everything in it${contents}. Its spaces, machines, GPU reservations and apps on connected clusters are gone for good. An administrator can restore its members, tenant clusters, secrets and snapshots, by default for 24 hours.`,
    action: 'Delete project',
    danger: true,
    typeToConfirm: name,
    cli: command('hanse', 'project', 'delete', name),
    run: async () => {
      await remove(PROJECTS, project);
      notifySuccess(`Deleting project ${name}.`);
      onDeleted();
    },
  });
}

/** Returns the properties of a button or menu item that deletes the project, after confirmation. */
export function useDeleteProject(project: Project) {
  const go = useGo();
  const { name, annotations } = project.metadata;
  const isProtected = annotations?.[NON_DELETABLE] === 'true';
  return {
    icon: Trash2,
    requires: { verb: 'delete', resource: PROJECTS, name },
    disabledReason:
      terminatingReason(project) || (isProtected && 'The project is protected. Turn that off in its settings.'),
    onClick: () => deleteProject(project, () => location.pathname !== '/ui/projects' && go('/projects')),
  };
}

export function ProjectMenuItems({ project }: { project: Project }) {
  return (
    <>
      <ActionMenuItem {...useCreateTenant(project)}>Create tenant cluster</ActionMenuItem>
      <Menu.Divider />
      <ActionMenuItem {...useDeleteProject(project)} danger>
        Delete
      </ActionMenuItem>
    </>
  );
}
