import { Group, Switch, TextInput } from '@mantine/core';
import { Pause, Play, Plus, Server, TriangleAlert } from 'lucide-react';
import { useList } from '@/api/live';
import { objectKey } from '@/api/resources';
import { patch, runCommand } from '@/api/write';
import { ActionButton } from '@/components/actions';
import { Badge } from '@/components/Badge';
import { FormDrawer } from '@/components/editor/ObjectForm';
import { useEditor } from '@/components/editor/useEditor';
import { Page } from '@/components/Page';
import { EmptyState, Notice } from '@/components/states';
import { DataTable, type Column } from '@/components/table/DataTable';
import { sentence } from '@/lib/format';
import { useSearchParams } from '@/lib/navigation';
import { DeleteItem } from '../nodes/DeleteItem';
import { EditGuard } from '../projects/EditGuard';
import { hasEnded, VERSIONS, type KubernetesVersion } from './catalog';

const NEW_VERSION: KubernetesVersion = { metadata: { name: '' }, spec: {} };

function endOfLife(entry: KubernetesVersion) {
  if (!hasEnded(entry)) return entry.spec?.endOfLife;
  return (
    <Badge tone="warning" icon={TriangleAlert}>
      {`Ended ${entry.spec?.endOfLife}`}
    </Badge>
  );
}

function withdrawal({ spec }: KubernetesVersion) {
  if (!spec?.withdrawal) return undefined;
  return (
    <Badge tone="danger" icon={TriangleAlert}>
      {spec.withdrawal.reason ?? ''}
    </Badge>
  );
}

const COLUMNS: Column<KubernetesVersion>[] = [
  { id: 'name', header: 'Version', value: ({ metadata }) => metadata.name },
  { id: 'default', header: 'Default', width: 100, value: ({ spec }) => (spec?.default ? 'Yes' : undefined) },
  { id: 'endOfLife', header: 'End of life', value: ({ spec }) => spec?.endOfLife, cell: endOfLife },
  { id: 'withdrawn', header: 'Withdrawn', value: ({ spec }) => spec?.withdrawal?.reason, cell: withdrawal },
  { id: 'rollout', header: 'Patch rollout', width: 130, value: ({ status }) => status?.rollout?.phase },
  { id: 'source', header: 'Source', value: ({ spec }) => spec?.mirror || 'Upstream' },
];

function menu(entry: KubernetesVersion) {
  const consequence = 'It can be deleted only if no tenant cluster needs it.';
  return <DeleteItem resource={VERSIONS} object={entry} noun="version" consequence={consequence} />;
}

export default function VersionsPage() {
  const [params, update] = useSearchParams();
  const list = useList(VERSIONS);

  const shown = params.create ? NEW_VERSION : list.items.find(({ metadata }) => metadata.name === params.edit);
  const close = () => update({ create: undefined, edit: undefined });

  const add = (
    <ActionButton
      icon={Plus}
      requires={{ verb: 'create', resource: VERSIONS }}
      onClick={() => update({ create: 'true' }, { push: true })}
    >
      Add version
    </ActionButton>
  );

  return (
    <Page title="Kubernetes versions" description="The releases that agents and nodes download." actions={add}>
      {list.items.map((entry) => (
        <RolloutNotice key={entry.metadata.name} entry={entry} />
      ))}
      <DataTable
        label="Kubernetes versions"
        list={list}
        columns={COLUMNS}
        defaultSort="name"
        rowKey={objectKey}
        onRowClick={({ metadata }) => update({ edit: metadata.name }, { push: true })}
        rowMenu={menu}
        empty={
          <EmptyState icon={Server} title="The catalog is empty">
            Connected clusters offer only the versions that are installed on them.
          </EmptyState>
        }
      />
      {shown && <VersionDrawer key={shown.metadata.name} entry={shown} onClose={close} />}
    </Page>
  );
}

/** The progress of an unfinished rollout of a patch release, and the buttons that pause and resume it. */
function RolloutNotice({ entry }: { entry: KubernetesVersion }) {
  const { rollout, conditions } = entry.status ?? {};
  if (!rollout || rollout.phase === 'Complete') return null;

  const { name } = entry.metadata;
  const requires = { verb: 'patch', resource: VERSIONS, name } as const;
  const setPaused = (paused: true | null) => patch(VERSIONS, entry, { spec: { rollout: { paused } } });
  const resume = async () => {
    await runCommand(VERSIONS, entry, 'resumerollout');
    if (entry.spec?.rollout?.paused) await setPaused(null);
  };

  const hasStopped = rollout.phase === 'Paused';
  const action = (
    <Group gap={8} wrap="nowrap">
      {!entry.spec?.rollout?.paused && (
        <ActionButton variant="default" icon={Pause} requires={requires} onClick={() => setPaused(true)}>
          Pause
        </ActionButton>
      )}
      {hasStopped && (
        <ActionButton variant="default" icon={Play} requires={requires} onClick={resume}>
          {rollout.failures?.length ? 'Skip and resume' : 'Resume'}
        </ActionButton>
      )}
    </Group>
  );

  return (
    <Notice tone={hasStopped ? 'warning' : 'neutral'} title={`Rollout of Kubernetes ${name}`} action={action}>
      {sentence(conditions?.find(({ type }) => type === 'RolledOut')?.message ?? '')}
    </Notice>
  );
}

function VersionDrawer({ entry, onClose }: { entry: KubernetesVersion; onClose: () => void }) {
  const editor = useEditor(VERSIONS, entry);
  const title = editor.isNew ? 'Add a Kubernetes version' : `Kubernetes ${entry.metadata.name}`;
  return (
    <FormDrawer title={title} editor={editor} onClose={onClose}>
      <EditGuard requires={editor.requires}>
        {editor.isNew && <TextInput label="Version" placeholder="1.36.8" required {...editor.text('metadata.name')} />}
        <TextInput label="End of life" placeholder="2027-06-28" {...editor.text('spec.endOfLife')} />
        <TextInput
          label="Mirror"
          description="Leave it empty for the upstream release sites. Pin checksums in the YAML, under spec.sha256."
          {...editor.text('spec.mirror')}
        />
        <Switch
          label="Default for new tenant clusters"
          description="Of several defaults, the newest applies."
          {...editor.flag('spec.default')}
        />
        <TextInput
          label="Reason for withdrawal"
          description="With a reason, new uses are refused, and its tenant clusters move to the newest patch release."
          placeholder="CVE-2027-1234"
          {...editor.text('spec.withdrawal.reason')}
        />
        <TextInput
          label="Withdrawal deadline"
          description="The remaining tenant clusters are then upgraded at once, whatever their maintenance windows."
          placeholder="2027-06-28T12:00:00Z"
          {...editor.text('spec.withdrawal.deadline')}
        />
      </EditGuard>
    </FormDrawer>
  );
}
