import { Drawer, Group } from '@mantine/core';
import { History, Trash2, Undo2 } from 'lucide-react';
import { useList } from '@/api/live';
import { DELETED_PROJECTS, objectKey, objectPath, type DeletedProject } from '@/api/resources';
import { remove, write } from '@/api/write';
import { ActionButton } from '@/components/actions';
import { Age } from '@/components/Age';
import { confirm } from '@/components/ConfirmDialog';
import { notifyError, notifySuccess } from '@/components/notify';
import { EmptyState } from '@/components/states';
import { DataTable, type Column } from '@/components/table/DataTable';
import { command, plural } from '@/lib/format';

interface ProjectRestore {
  status: { tenants: { name: string; error?: string }[] };
}

function confirmRestore(deleted: DeletedProject): void {
  const { name } = deleted.metadata;
  confirm({
    title: `Restore project ${name}?`,
    body: 'Its members, secrets and snapshots return, and its tenant clusters start with the data that they had.',
    action: 'Restore project',
    cli: command('hanse', 'project', 'undelete', name),
    run: async () => {
      const { status } = await write<ProjectRestore>(objectPath(DELETED_PROJECTS, deleted, 'restore'), { body: {} });
      notifySuccess(`Restored project ${name}.`);
      const failed = status.tenants.filter(({ error }) => error);
      if (failed[0]) {
        notifyError(`Could not restore ${plural(failed.length, 'tenant cluster')}`, new Error(failed[0].error));
      }
    },
  });
}

function confirmPurge(deleted: DeletedProject): void {
  const { name } = deleted.metadata;
  confirm({
    title: `Purge project ${name}?`,
    body: 'This drops its tenant clusters, volumes, secrets and snapshots, and frees its name. It cannot be undone.',
    action: 'Purge project',
    danger: true,
    typeToConfirm: name,
    cli: command('hanse', 'project', 'delete', name, '--purge'),
    run: () => remove(DELETED_PROJECTS, deleted),
  });
}

function Actions({ deleted }: { deleted: DeletedProject }) {
  const { name, deletionTimestamp } = deleted.metadata;
  const target = { resource: DELETED_PROJECTS, name };
  const button = { variant: 'default', size: 'compact-sm', disabledReason: deletionTimestamp && 'It is being purged.' };
  return (
    <Group gap="xs" justify="end" wrap="nowrap">
      <ActionButton
        {...button}
        icon={Undo2}
        requires={{ ...target, verb: 'create', subresource: 'restore' }}
        onClick={() => confirmRestore(deleted)}
      >
        Restore
      </ActionButton>
      <ActionButton
        {...button}
        icon={Trash2}
        requires={{ ...target, verb: 'delete' }}
        onClick={() => confirmPurge(deleted)}
      >
        Purge
      </ActionButton>
    </Group>
  );
}

const COLUMNS: Column<DeletedProject>[] = [
  { id: 'name', header: 'Name', value: ({ metadata }) => metadata.name },
  {
    id: 'expires',
    header: 'Purged',
    width: 90,
    unsearchable: true,
    value: ({ spec }) => spec?.expires,
    cell: ({ spec }) => <Age time={spec?.expires} relative />,
  },
  { id: 'actions', header: 'Actions', width: 220, align: 'right', cell: (deleted) => <Actions deleted={deleted} /> },
];

/** A drawer with the deleted projects that can be restored. */
export function DeletedProjects({ onClose }: { onClose: () => void }) {
  return (
    <Drawer opened onClose={onClose} title="Recently deleted" size="min(680px, 92vw)">
      <DataTable
        label="Deleted projects"
        list={useList(DELETED_PROJECTS)}
        columns={COLUMNS}
        defaultSort="-expires"
        urlPrefix="deleted-"
        rowKey={objectKey}
        empty={
          <EmptyState icon={History} title="Nothing to restore">
            A deleted project stays here with its API objects, by default for 24 hours, unless it was empty.
          </EmptyState>
        }
      />
    </Drawer>
  );
}
