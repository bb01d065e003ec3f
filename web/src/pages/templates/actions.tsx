import { Menu } from '@mantine/core';
import { Copy, Plus, Trash2 } from 'lucide-react';
import { useList } from '@/api/live';
import { PROJECTS, TEMPLATES, TENANTS, type Template } from '@/api/resources';
import { useCanEach, type Action } from '@/api/session';
import { remove } from '@/api/write';
import { ActionMenuItem } from '@/components/actions';
import { Badge } from '@/components/Badge';
import { confirm } from '@/components/ConfirmDialog';
import { notifySuccess } from '@/components/notify';
import { command, plural } from '@/lib/format';
import { useGo } from '@/lib/navigation';
import { paths, withSearch } from '@/lib/paths';
import { projectNamespace } from '@/lib/tenant';
import { allowsTemplate } from '../projects/policy';
import { processed, rolloutPhase } from './rollout';
import { tenantsOf } from './versioning';

export const CREATE_TEMPLATE: Action = { verb: 'create', resource: TEMPLATES };

export function changeTemplate({ metadata }: Template): Action {
  return { verb: 'patch', resource: TEMPLATES, name: metadata.name };
}

/**
 * Returns the properties of a control that starts a tenant cluster, in a project where the user may use the template.
 */
export function useCreateFrom({ metadata: { name } }: Template) {
  const go = useGo();
  const projects = useList(PROJECTS);
  const allowing = projects.items
    .filter((project) => !project.metadata.deletionTimestamp && allowsTemplate(project, name))
    .map(({ metadata }) => metadata.name)
    .toSorted((a, b) => Number(b === 'default') - Number(a === 'default'));
  const permissions = useCanEach(
    allowing.map((project) => ({ verb: 'create', resource: TENANTS, namespace: projectNamespace(project) })),
  );

  const project = allowing[permissions.findIndex(({ allowed, loading }) => allowed || loading)];
  return {
    icon: Plus,
    disabledReason:
      !projects.loading && !project && 'No project in which you may create tenant clusters allows this template.',
    onClick: () => go(paths.newTenant({ project, template: name })),
  };
}

/** The phase of a template's latest rollout. Nothing is shown if there has been none. */
export function RolloutBadge({ template }: { template: Template }) {
  const phase = rolloutPhase(template);
  const rollout = template.status?.rollout ?? {};
  if (phase === 'Paused') return <Badge tone={rollout.failures?.length ? 'danger' : 'warning'}>Rollout paused</Badge>;
  if (phase === 'Complete') return <Badge tone="success">Rolled out</Badge>;
  return (
    phase && (
      <Badge tone="info">
        Rolling out {processed(rollout)} of {rollout.total}
      </Badge>
    )
  );
}

/** The actions on a template. A template's own page has a button for the first one, and leaves it out. */
export function TemplateMenuItems({ template, onOwnPage }: { template: Template; onOwnPage?: boolean }) {
  const go = useGo();
  const { name } = template.metadata;
  const create = useCreateFrom(template);
  const users = tenantsOf(name, useList(TENANTS).items).length;

  const kept = `It is used by ${plural(users, 'tenant cluster')}. They keep their definition, but their parameters and version can no longer change.`;
  const deleteTemplate = () =>
    confirm({
      title: `Delete template ${name}?`,
      body: `This deletes the template with all its versions, and cannot be undone. ${users > 0 ? kept : ''}`,
      action: 'Delete template',
      danger: true,
      typeToConfirm: name,
      cli: command('kubectl', '--context', 'hanse_management', 'delete', 'virtualclustertemplate', name),
      run: async () => {
        await remove(TEMPLATES, template);
        notifySuccess(`Deleted template ${name}.`);
        if (onOwnPage) go('/templates');
      },
    });

  return (
    <>
      {!onOwnPage && <ActionMenuItem {...create}>Create tenant cluster</ActionMenuItem>}
      <ActionMenuItem
        icon={Copy}
        requires={CREATE_TEMPLATE}
        onClick={() => go(withSearch('/templates', { create: 'true', copy: name }))}
      >
        Duplicate
      </ActionMenuItem>
      <Menu.Divider />
      <ActionMenuItem
        icon={Trash2}
        requires={{ verb: 'delete', resource: TEMPLATES, name }}
        onClick={deleteTemplate}
        danger
      >
        Delete
      </ActionMenuItem>
    </>
  );
}
