import { Group, Stack, Text, TextInput } from '@mantine/core';
import { CircleCheck, Pause, Play, Waypoints } from 'lucide-react';
import { useMemo, type ChangeEvent } from 'react';
import { useList } from '@/api/live';
import { EVENTS, objectKey, TEMPLATES, TENANTS, type Template } from '@/api/resources';
import { useCan } from '@/api/session';
import { patch, runCommand } from '@/api/write';
import { ActionButton } from '@/components/actions';
import { Age } from '@/components/Age';
import { Badge, TenantStatus, type Tone } from '@/components/Badge';
import { ObjectEvents } from '@/components/Conditions';
import { confirm } from '@/components/ConfirmDialog';
import type { Editor } from '@/components/editor/useEditor';
import { Card } from '@/components/Page';
import { EmptyState, Notice } from '@/components/states';
import { DataTable, type Column } from '@/components/table/DataTable';
import { command, plural, sentence } from '@/lib/format';
import { paths } from '@/lib/paths';
import { projectOf } from '@/lib/tenant';
import { changeTemplate } from './actions';
import { processed, rolloutCounts, rolloutPhase, tenantProgress, type Rollout, type TenantProgress } from './rollout';
import classes from './templates.module.css';
import { tenantsOf } from './versioning';

const TONES: Record<string, Tone> = { Verified: 'success', Updating: 'info', Failed: 'danger', Skipped: 'warning' };

const COLUMNS: Column<TenantProgress>[] = [
  { id: 'name', header: 'Name', width: 170, value: ({ tenant }) => tenant.metadata.name },
  { id: 'project', header: 'Project', width: 130, value: ({ tenant }) => projectOf(tenant) },
  { id: 'status', header: 'Status', width: 134, cell: ({ tenant }) => <TenantStatus tenant={tenant} /> },
  {
    id: 'update',
    header: 'Update',
    width: 110,
    value: (row) => row.state,
    cell: ({ state }) => <Badge tone={TONES[state]}>{state}</Badge>,
  },
  { id: 'detail', header: 'Detail', cell: ({ detail = '' }) => sentence(detail) },
];

export function RolloutTab({ template }: { template: Template }) {
  const { rollout } = template.status ?? {};
  const { name } = template.metadata;
  const tenants = useList(TENANTS);
  const items = useMemo(
    () => tenantsOf(name, tenants.items).flatMap((tenant) => tenantProgress(rollout, tenant) ?? []),
    [name, rollout, tenants.items],
  );
  const mayReadEvents = useCan({ verb: 'list', resource: EVENTS }).allowed;

  return (
    <>
      {rolloutPhase(template) === 'Paused' && <PauseNotice template={template} />}
      <Card title="Latest rollout" actions={<PauseButton template={template} />}>
        {rollout?.total ? (
          <Progress rollout={rollout} />
        ) : (
          <EmptyState icon={Waypoints} title="Nothing to roll out">
            Change a version that is in use, or publish one that tenant clusters follow. The change reaches them in
            batches, and by default stops at the first failure.
          </EmptyState>
        )}
      </Card>
      {(items.length > 0 || Boolean(rollout?.total)) && (
        <Card title="Tenant clusters that are not up to date" flush>
          <DataTable
            bare
            label="Tenant clusters that are not up to date"
            list={{ ...tenants, items }}
            columns={COLUMNS}
            defaultSort="update"
            rowKey={({ tenant }) => objectKey(tenant)}
            rowLink={({ tenant }) => paths.tenant(projectOf(tenant), tenant.metadata.name)}
            empty={<EmptyState icon={CircleCheck} title="None that you can see" />}
          />
        </Card>
      )}
      {rollout && mayReadEvents && (
        <Card title="Events" flush>
          <ObjectEvents object={template} />
        </Card>
      )}
    </>
  );
}

function PauseNotice({ template }: { template: Template }) {
  const failures = template.status?.rollout?.failures?.length ?? 0;
  return failures > 0 ? (
    <Notice tone="danger" title={`The rollout is paused, and ${plural(failures, 'tenant cluster')} failed`}>
      Correct or revert the template to start a new rollout, or resume to skip the failures.
    </Notice>
  ) : (
    <Notice tone="warning" title="Rollouts are paused">
      No further batch starts, of this change or a later one. New tenant clusters still get the current content.
    </Notice>
  );
}

function PauseButton({ template }: { template: Template }) {
  const setPaused = (paused: true | null) => patch(TEMPLATES, template, { spec: { rollout: { paused } } });
  const failures = template.status?.rollout?.failures?.length ?? 0;
  const run = async () => {
    await runCommand(TEMPLATES, template, 'resumerollout');
    if (template.spec?.rollout?.paused) await setPaused(null);
  };
  const skip = () =>
    confirm({
      title: 'Skip the failures and resume?',
      body: `The change failed on ${plural(failures, 'tenant cluster')}. Resuming applies it to the others anyway.`,
      action: 'Skip and resume',
      cli: command('hanse', 'template', 'rollout', 'resume', template.metadata.name),
      run,
    });
  return rolloutPhase(template) === 'Paused' ? (
    <ActionButton icon={Play} requires={changeTemplate(template)} onClick={failures > 0 ? skip : run}>
      Resume
    </ActionButton>
  ) : (
    <ActionButton variant="default" icon={Pause} requires={changeTemplate(template)} onClick={() => setPaused(true)}>
      Pause
    </ActionButton>
  );
}

function Progress({ rollout }: { rollout: Rollout }) {
  const counts = Object.entries(rolloutCounts(rollout)).filter(([, count]) => count > 0);
  const color = (state: string) => ({
    'data-tone': TONES[state] ?? 'neutral',
    'data-waiting': state === 'Waiting' || undefined,
  });
  const { total = 0, renderErrors } = rollout;

  return (
    <Stack gap={10}>
      <Group justify="space-between">
        <Text fw={500} size="md">
          {processed(rollout)} of {plural(total, 'tenant cluster')} processed
        </Text>
        <Text c="dimmed">
          Started <Age time={rollout.startedAt} relative />, last progress <Age time={rollout.progressedAt} relative />
        </Text>
      </Group>
      <div
        className={classes.progress}
        role="progressbar"
        aria-label="Rollout"
        aria-valuemax={total}
        aria-valuenow={processed(rollout)}
      >
        {counts.map(([state, count]) => (
          <div key={state} {...color(state)} style={{ flex: count }} />
        ))}
      </div>
      <Group gap={20}>
        {counts.map(([state, count]) => (
          <Group key={state} gap={6}>
            <div className={classes.swatch} {...color(state)} />
            {count} {state.toLowerCase()}
          </Group>
        ))}
      </Group>
      {rolloutCounts(rollout)['Not verified'] > 0 && (
        <Text size="xs" c="dimmed">
          Tenant clusters that sleep, were unhealthy or are offline get the change without a health check. None is
          woken.
        </Text>
      )}
      {Boolean(renderErrors) && (
        <Notice tone="warning">
          The change cannot be rendered, or needs a confirmation, for {plural(renderErrors ?? 0, 'tenant cluster')}.
          Their definition stays as it was.
        </Notice>
      )}
    </Stack>
  );
}

/** The fields that set the pace of a template's rollouts. */
export function PaceFields({ editor }: { editor: Editor<Template> }) {
  const field = (name: string) => {
    const path = `spec.rollout.${name}`;
    // Other text is kept, so that the server can reject it.
    const onChange = ({ currentTarget: { value } }: ChangeEvent<HTMLInputElement>) =>
      editor.set(path, /^\d+$/.test(value) ? Number(value) : value || undefined);
    return { ...editor.text(path), inputMode: 'numeric' as const, onChange };
  };

  return (
    <div className={classes.fields}>
      <TextInput
        label="Batch size"
        placeholder="10"
        description="Running tenant clusters that are updated together"
        {...field('batchSize')}
      />
      <TextInput
        label="Tolerated failures"
        placeholder="0"
        description="Any further failure pauses the rollout"
        {...field('maxFailures')}
      />
      <TextInput
        label="Deadline in seconds"
        placeholder="600"
        description="Time in which a batch must become healthy"
        {...field('deadlineSeconds')}
      />
    </div>
  );
}
