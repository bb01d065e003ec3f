import { Checkbox, Stack, Text, TextInput } from '@mantine/core';
import { useDebouncedValue, useInputState } from '@mantine/hooks';
import { objectPath, TENANTS, type Tenant } from '@/api/resources';
import { create, write, type WriteOptions } from '@/api/write';
import { Age } from '@/components/Age';
import { ConfirmDialog } from '@/components/ConfirmDialog';
import { Notice } from '@/components/states';
import { formatTime } from '@/lib/format';
import { useGo } from '@/lib/navigation';
import { paths } from '@/lib/paths';
import { projectOf, runtimeOf, tenantState } from '@/lib/tenant';
import { CheckedDialog } from '../failover/CheckedDialog';
import { tenantAction } from '../tenant/tenant';
import { namePrefix, restoreCommand, snapshotCommand, SNAPSHOTS, sourceField, type Source } from './model';

/** Pause in typing after which a clone's name is checked. */
const CHECK_DELAY_MS = 400;

export interface DialogProps {
  tenant: Tenant;
  source: Source;
  onClose: () => void;
}

/** Names a source and its age, to follow "as they were". */
export function SourceText({ source }: { source: Source }) {
  return 'at' in source ? (
    <>
      at {formatTime(source.at)}, <Age time={source.at} relative />
    </>
  ) : (
    <>
      in snapshot {source.snapshot}, which was taken <Age time={source.takenAt} relative />
    </>
  );
}

export function TakeDialog({ tenant, onClose }: Omit<DialogProps, 'source'>) {
  const [description, setDescription] = useInputState('');
  const { name, namespace, uid } = tenant.metadata;

  const take = () =>
    create(SNAPSHOTS, {
      metadata: { name: '', generateName: namePrefix(name, new Date()), namespace },
      spec: { tenant: name, tenantUID: uid, description },
    });

  return (
    <ConfirmDialog
      title={`Take a snapshot of ${name}`}
      action="Take snapshot"
      body={
        <Stack>
          <Text>
            A snapshot holds all Kubernetes objects, but not the contents of volumes. Taking one neither interrupts nor
            wakes the tenant cluster.
          </Text>
          <TextInput label="Note" placeholder="Optional" data-autofocus value={description} onChange={setDescription} />
        </Stack>
      }
      cli={snapshotCommand('create', tenant, ...(description ? ['--description', description] : []))}
      run={take}
      close={onClose}
    />
  );
}

function restore(tenant: Tenant, body: object, options?: WriteOptions) {
  return write(objectPath(TENANTS, tenant, 'restore'), { body, ...options });
}

export function RestoreDialog({ tenant, source, onClose }: DialogProps) {
  const [saveFirst, setSaveFirst] = useInputState(true);
  const { name } = tenant.metadata;

  return (
    <ConfirmDialog
      title={`Restore ${name}?`}
      action="Restore"
      danger
      typeToConfirm={name}
      body={
        <Stack>
          <Text>
            All objects return to their state <SourceText source={source} />. Later changes are lost, and the contents
            of volumes are not restored.{' '}
            {tenantState(tenant) === 'Sleeping' ? 'The tenant cluster stays asleep.' : 'The control plane restarts.'}
          </Text>
          {runtimeOf(tenant) === 'helm' && (
            <Notice tone="warning" title="Newer volumes are deleted">
              Volumes that were created since then are deleted. No snapshot can bring their contents back.
            </Notice>
          )}
          <Checkbox
            label="Take a snapshot of the current state first"
            description="Without it, the restore cannot be undone."
            checked={saveFirst}
            onChange={setSaveFirst}
          />
        </Stack>
      }
      cli={restoreCommand(tenant, source, !saveFirst && '--skip-safety-snapshot')}
      run={() => restore(tenant, { ...sourceField(source), skipSafetySnapshot: !saveFirst })}
      close={onClose}
    />
  );
}

export function CloneDialog({ tenant, source, onClose }: DialogProps) {
  const go = useGo();
  const [typed, setTyped] = useInputState('');
  const [into] = useDebouncedValue(typed.trim(), CHECK_DELAY_MS);
  const unchecked = into === typed.trim() ? undefined : 'The name has not been checked yet.';

  return (
    <CheckedDialog
      title={`Clone ${tenant.metadata.name}`}
      action="Create clone"
      requires={tenantAction('update', tenant)}
      inputs={[source, into]}
      // Without a name, the same request would restore the tenant cluster itself.
      incomplete={into ? unchecked : 'Enter a name.'}
      accepted={`${into} can be created in ${projectOf(tenant)}.`}
      cli={restoreCommand(tenant, source, '--into', into)}
      run={(options) => restore(tenant, { ...sourceField(source), into }, options)}
      onDone={() => go(paths.tenant(projectOf(tenant), into, 'snapshots'))}
      onClose={onClose}
    >
      <Text>
        The new tenant cluster starts with the objects as they were <SourceText source={source} />. Its workloads run
        too, with the same Secrets and empty volumes. The original does not change.
      </Text>
      <TextInput
        label="Name of the clone"
        required
        data-autofocus
        autoComplete="off"
        value={typed}
        onChange={setTyped}
      />
    </CheckedDialog>
  );
}
