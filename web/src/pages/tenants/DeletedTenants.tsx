import { Button, Drawer, Group, Modal, Stack, Text, TextInput } from '@mantine/core';
import { useMutation } from '@tanstack/react-query';
import { History, Undo2 } from 'lucide-react';
import { useState, type FormEvent } from 'react';
import { ApiError } from '@/api/client';
import { useList } from '@/api/live';
import { DELETED_TENANTS, objectKey, objectPath, TENANTS, type DeletedTenant } from '@/api/resources';
import { write } from '@/api/write';
import { ActionButton } from '@/components/actions';
import { Age } from '@/components/Age';
import { CodeBlock } from '@/components/CodeBlock';
import { notifySuccess } from '@/components/notify';
import { Owner } from '@/components/Owner';
import { EmptyState, ErrorNotice } from '@/components/states';
import { DataTable, type Column } from '@/components/table/DataTable';
import { command, sentence } from '@/lib/format';
import { projectOf } from '@/lib/tenant';

const COLUMNS: Column<DeletedTenant>[] = [
  { id: 'name', header: 'Name', value: ({ spec }) => spec?.name },
  { id: 'project', header: 'Project', facet: true, value: projectOf },
  {
    id: 'owner',
    header: 'Owner',
    value: ({ spec }) => spec?.owner?.user || spec?.owner?.team,
    cell: ({ spec }) => (spec?.orphaned ? 'Orphaned' : <Owner owner={spec?.owner} />),
  },
  {
    id: 'time',
    header: 'Deleted',
    width: 90,
    unsearchable: true,
    value: ({ metadata }) => metadata.creationTimestamp,
    cell: ({ metadata }) => <Age time={metadata.creationTimestamp} relative />,
  },
  {
    id: 'expires',
    header: 'Purged',
    width: 80,
    unsearchable: true,
    value: ({ spec }) => spec?.expires,
    cell: ({ spec }) => <Age time={spec?.expires} relative />,
  },
];

/** A drawer with the deleted tenant clusters that the user can restore. */
export function DeletedTenants({ onClose }: { onClose: () => void }) {
  const [restoring, setRestoring] = useState<DeletedTenant>();

  const restore = (deleted: DeletedTenant) => (
    <ActionButton
      variant="default"
      size="compact-sm"
      icon={Undo2}
      requires={{ verb: 'create', resource: TENANTS, namespace: deleted.metadata.namespace }}
      onClick={() => setRestoring(deleted)}
    >
      Restore
    </ActionButton>
  );

  return (
    <Drawer opened onClose={onClose} closeOnEscape={!restoring} title="Recently deleted" size="min(780px, 92vw)">
      <DataTable
        label="Deleted tenant clusters"
        list={useList(DELETED_TENANTS)}
        columns={[...COLUMNS, { id: 'restore', header: 'Action', width: 120, align: 'right', cell: restore }]}
        defaultSort="-time"
        urlPrefix="deleted-"
        rowKey={objectKey}
        empty={
          <EmptyState icon={History} title="Nothing to restore">
            A deleted tenant cluster stays here with its API objects, by default for 24 hours, unless it never ran.
          </EmptyState>
        }
      />
      {restoring && <RestoreDialog deleted={restoring} onClose={() => setRestoring(undefined)} />}
    </Drawer>
  );
}

function RestoreDialog({ deleted, onClose }: { deleted: DeletedTenant; onClose: () => void }) {
  const original = deleted.spec?.name ?? '';
  const [name, setName] = useState(original);
  const mutation = useMutation({
    mutationFn: () => write(objectPath(DELETED_TENANTS, deleted, 'restore'), { body: { spec: { name } } }),
    onSuccess: () => {
      notifySuccess(`Restored ${name}.`);
      onClose();
    },
  });

  const error = mutation.error && ApiError.from(mutation.error);
  const isAboutName =
    error?.message.includes('already exists') || error?.causes.some(({ field }) => field.endsWith('.name'));
  const renaming = name === original ? [] : ['--as', name];

  const submit = (event: FormEvent) => {
    event.preventDefault();
    if (!mutation.isPending) mutation.mutate();
  };

  return (
    <Modal opened onClose={onClose} title={`Restore ${original}?`} size={500}>
      <form onSubmit={submit}>
        <Stack>
          <Text>It starts with the data that it had. Everyone who used it needs a new kubeconfig.</Text>
          <TextInput
            label="Name"
            required
            data-autofocus
            value={name}
            error={error && isAboutName && sentence(error.message)}
            onChange={(event) => setName(event.currentTarget.value)}
          />
          <CodeBlock
            label="CLI equivalent"
            code={command('hanse', 'undelete', deleted.metadata.name, '--project', projectOf(deleted), ...renaming)}
          />
          <ErrorNotice error={!isAboutName && error} />
          <Group justify="end" gap="xs">
            <Button variant="default" onClick={onClose}>
              Cancel
            </Button>
            <Button type="submit" loading={mutation.isPending}>
              Restore
            </Button>
          </Group>
        </Stack>
      </form>
    </Modal>
  );
}
