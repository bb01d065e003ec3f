import { Modal, Stack, Tooltip } from '@mantine/core';
import { Camera, CopyPlus, FolderSync, RotateCcw, Trash2 } from 'lucide-react';
import { useList } from '@/api/live';
import { objectKey, TENANTS, type Tenant } from '@/api/resources';
import { remove } from '@/api/write';
import { ActionButton, ActionMenuItem } from '@/components/actions';
import { Age } from '@/components/Age';
import { confirm } from '@/components/ConfirmDialog';
import { openDialog } from '@/components/dialogHost';
import { Card, Facts } from '@/components/Page';
import { EmptyState, Notice } from '@/components/states';
import { DataTable, type Column } from '@/components/table/DataTable';
import { formatBytes, sentence } from '@/lib/format';
import { useSearchParams } from '@/lib/navigation';
import { Phase } from '../nodes/Phase';
import { tenantAction } from '../tenant/tenant';
import { CloneDialog, RestoreDialog, TakeDialog } from './dialogs';
import { HistoryCard } from './HistoryCard';
import {
  busyReason,
  phaseOf,
  snapshotCommand,
  SNAPSHOTS,
  sourceOf,
  undeletableReason,
  unusableReason,
  type Snapshot,
} from './model';
import { NamespaceDialog } from './NamespaceDialog';
import { FailureNotice, RestoreNotice, Schedule } from './status';

const TRIGGERS = { Manual: 'Manual', Schedule: 'Schedule', Restore: 'Before a restore', History: 'History' };

const timeOf = ({ metadata, status }: Snapshot) => status?.takenAt ?? metadata.creationTimestamp;
const problemOf = ({ status }: Snapshot) => status?.deletionError ?? status?.changes?.readError ?? status?.message;
const noteOf = (snapshot: Snapshot) => sentence(problemOf(snapshot) ?? '') || snapshot.spec?.description;

const COLUMNS: Column<Snapshot>[] = [
  { id: 'name', header: 'Name', value: ({ metadata }) => metadata.name },
  {
    id: 'status',
    header: 'Status',
    width: 124,
    facet: true,
    value: phaseOf,
    cell: (snapshot) => <Phase phase={phaseOf(snapshot)} hint={problemOf(snapshot)} />,
  },
  {
    id: 'trigger',
    header: 'Trigger',
    width: 130,
    facet: true,
    value: ({ status }) => TRIGGERS[status?.trigger ?? 'Manual'],
  },
  {
    id: 'note',
    header: 'Note',
    value: noteOf,
    cell: (snapshot) =>
      noteOf(snapshot) && (
        <Tooltip label={noteOf(snapshot)} position="top-start">
          <span>{noteOf(snapshot)}</span>
        </Tooltip>
      ),
  },
  { id: 'version', header: 'Kubernetes', width: 104, wideOnly: true, value: ({ status }) => status?.kubernetesVersion },
  {
    id: 'size',
    header: 'Size',
    width: 96,
    align: 'right',
    unsearchable: true,
    value: ({ status }) => status?.bytes,
    cell: ({ status }) => (status?.bytes ? formatBytes(status.bytes) : undefined),
  },
  {
    id: 'age',
    header: 'Age',
    width: 70,
    unsearchable: true,
    value: (snapshot) => -Date.parse(timeOf(snapshot) ?? ''),
    cell: (snapshot) => <Age time={timeOf(snapshot)} />,
  },
];

export function SnapshotsTab({ tenant }: { tenant: Tenant }) {
  const { namespace, uid } = tenant.metadata;
  const enabled = tenant.status?.helm?.backingStore !== 'Cluster';
  const list = useList(SNAPSHOTS, { namespace, query: { labelSelector: `hanse.dev/tenant-uid=${uid}` }, enabled });
  const [params, update] = useSearchParams();

  if (!enabled) {
    return (
      <Card>
        <EmptyState icon={Camera} title="Snapshots are not available">
          This tenant cluster stores its state in its connected cluster. Run <code>vcluster snapshot</code> there.
        </EmptyState>
      </Card>
    );
  }

  const selected = list.items.find(({ metadata }) => metadata.name === params.snapshot);
  return (
    <>
      <RestoreNotice tenant={tenant} snapshots={list.items} />
      <FailureNotice tenant={tenant} snapshots={list.items} />
      <HistoryCard tenant={tenant} snapshots={list.items} />
      <Schedule tenant={tenant} />
      <DataTable
        label="Snapshots"
        list={list}
        columns={COLUMNS}
        defaultSort="age"
        maxHeight={600}
        rowKey={objectKey}
        onRowClick={({ metadata }) => update({ snapshot: metadata.name }, { push: true })}
        rowMenu={(snapshot) => <Actions tenant={tenant} snapshot={snapshot} />}
        toolbar={
          <ActionButton
            variant="default"
            icon={Camera}
            requires={tenantAction('update', tenant)}
            disabledReason={busyReason(tenant)}
            onClick={() => openDialog((close) => <TakeDialog tenant={tenant} onClose={close} />)}
          >
            Take snapshot
          </ActionButton>
        }
        empty={
          <EmptyState icon={Camera} title="No snapshots yet">
            Take a snapshot to return to the current state later, or to clone this tenant cluster.
          </EmptyState>
        }
      />
      {selected && <Details snapshot={selected} onClose={() => update({ snapshot: undefined })} />}
    </>
  );
}

function Details({ snapshot, onClose }: { snapshot: Snapshot; onClose: () => void }) {
  const { metadata, spec, status } = snapshot;
  const problem = problemOf(snapshot);
  return (
    <Modal opened onClose={onClose} title={`Snapshot ${metadata.name}`} size={560}>
      <Stack>
        {problem && <Notice tone="warning">{sentence(problem)}</Notice>}
        <Facts
          facts={[
            ['Status', <Phase key="phase" phase={phaseOf(snapshot)} />],
            ['Time', timeOf(snapshot)],
            ['Note', spec?.description],
            ['Kubernetes', status?.kubernetesVersion],
            [
              'Storage',
              status?.bucket?.url ?? (status?.region ? `Region ${status.region}` : "The installation's storage"),
            ],
          ]}
        />
      </Stack>
    </Modal>
  );
}

function Actions({ tenant, snapshot }: { tenant: Tenant; snapshot: Snapshot }) {
  const { namespace, name } = snapshot.metadata;
  const update = tenantAction('update', tenant);

  const open = (Dialog: typeof RestoreDialog) => () =>
    openDialog((close) => <Dialog tenant={tenant} source={sourceOf(snapshot)} onClose={close} />);
  const askToDelete = () =>
    confirm({
      title: `Delete snapshot ${name}?`,
      body:
        snapshot.status?.trigger === 'History'
          ? 'It is deleted with the changes after it. Those times can never be restored again.'
          : 'Its file is deleted from the storage. This cannot be undone.',
      action: 'Delete snapshot',
      danger: true,
      cli: snapshotCommand('delete', tenant, name),
      run: () => remove(SNAPSHOTS, snapshot),
    });

  return (
    <>
      <ActionMenuItem
        icon={RotateCcw}
        requires={update}
        disabledReason={unusableReason(snapshot) || busyReason(tenant)}
        onClick={open(RestoreDialog)}
      >
        Restore
      </ActionMenuItem>
      <ActionMenuItem
        icon={FolderSync}
        requires={tenantAction('use', tenant)}
        disabledReason={unusableReason(snapshot) || busyReason(tenant)}
        onClick={open(NamespaceDialog)}
      >
        Restore a namespace
      </ActionMenuItem>
      <ActionMenuItem
        icon={CopyPlus}
        requires={{ verb: 'create', resource: TENANTS, namespace }}
        disabledReason={unusableReason(snapshot)}
        onClick={open(CloneDialog)}
      >
        Clone
      </ActionMenuItem>
      <ActionMenuItem
        danger
        icon={Trash2}
        requires={update}
        disabledReason={undeletableReason(tenant, snapshot)}
        onClick={askToDelete}
      >
        Delete
      </ActionMenuItem>
    </>
  );
}
