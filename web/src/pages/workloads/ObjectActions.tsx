import { Button, Group, Modal, NumberInput, Stack } from '@mantine/core';
import { useMutation } from '@tanstack/react-query';
import { Pencil, RotateCw, Scaling, Trash2 } from 'lucide-react';
import { useState, type FormEvent } from 'react';
import { ApiError, type RequestOptions } from '@/api/client';
import { apiPath } from '@/api/resources';
import { write } from '@/api/write';
import { ActionButton } from '@/components/actions';
import { CodeBlock } from '@/components/CodeBlock';
import { confirm } from '@/components/ConfirmDialog';
import { openDialog } from '@/components/dialogHost';
import { notifySuccess } from '@/components/notify';
import { plural } from '@/lib/format';
import { canRestart, canScale, EVENTS, NAMESPACES } from './kinds';
import { kubectl, type Subject } from './subject';
import { count, text } from './untrusted';
import { useDrawer } from './useDrawer';

function change({ resource, namespace, name }: Subject, options: RequestOptions, subresource?: string) {
  return write(apiPath(resource, { namespace, name, subresource }), options);
}

function confirmRestart(subject: Subject): void {
  confirm({
    title: `Restart ${subject.name}?`,
    body: 'Its pods are replaced, following its update strategy.',
    action: 'Restart',
    cli: kubectl(subject, ['rollout', 'restart']),
    run: async () => {
      const annotations = { 'kubectl.kubernetes.io/restartedAt': new Date().toISOString() };
      await change(subject, { method: 'PATCH', body: { spec: { template: { metadata: { annotations } } } } });
      notifySuccess(`Restarting ${subject.name}`);
    },
  });
}

function confirmDelete(subject: Subject, onDeleted: () => void): void {
  const { kind, name, object } = subject;
  const preconditions = { uid: text(object, 'metadata', 'uid') || undefined };
  const body = { apiVersion: 'v1', kind: 'DeleteOptions', propagationPolicy: 'Background', preconditions };
  const holdsOthers = kind === NAMESPACES || kind.id === 'customresourcedefinitions.apiextensions.k8s.io';
  confirm({
    title: `Delete ${kind.kind} ${name}?`,
    body: 'The objects that belong to it are deleted too. This cannot be undone.',
    action: 'Delete',
    danger: true,
    typeToConfirm: holdsOthers ? name : undefined,
    cli: kubectl(subject, ['delete']),
    run: async () => {
      await change(subject, { method: 'DELETE', body });
      notifySuccess(`Deleting ${name}`);
      onDeleted();
    },
  });
}

/** The buttons that change an object. */
export function ObjectActions({ subject }: { subject: Subject }) {
  const { kind, resource, namespace, name } = subject;
  const { open, close } = useDrawer();
  const button = (verb: string) => ({ variant: 'default', size: 'xs', requires: { verb, resource, namespace, name } });

  return (
    <Group gap={6}>
      {kind.verbs.includes('patch') && kind !== EVENTS && (
        <ActionButton
          {...button('patch')}
          icon={Pencil}
          onClick={() => open({ kindId: kind.id, namespace: namespace ?? '', name }, 'edit')}
        >
          Edit
        </ActionButton>
      )}
      {canScale(kind) && <Scale subject={subject} />}
      {canRestart(kind) && (
        <ActionButton {...button('patch')} icon={RotateCw} onClick={() => confirmRestart(subject)}>
          Restart
        </ActionButton>
      )}
      {kind.verbs.includes('delete') && (
        <ActionButton {...button('delete')} icon={Trash2} onClick={() => confirmDelete(subject, close)}>
          Delete
        </ActionButton>
      )}
    </Group>
  );
}

function Scale({ subject }: { subject: Subject }) {
  const { resource, namespace, name } = subject;
  const requires = { verb: 'patch', resource, namespace, name, subresource: 'scale' };
  const open = () => openDialog((close) => <ScaleDialog subject={subject} close={close} />);
  return (
    <ActionButton variant="default" size="xs" icon={Scaling} requires={requires} onClick={open}>
      Scale
    </ActionButton>
  );
}

function ScaleDialog({ subject, close }: { subject: Subject; close: () => void }) {
  const [replicas, setReplicas] = useState<number | string>(count(subject.object, 'spec', 'replicas'));
  const mutation = useMutation({
    mutationFn: () => change(subject, { method: 'PATCH', body: { spec: { replicas: Number(replicas) } } }, 'scale'),
    onSuccess: () => {
      notifySuccess(`Scaling ${subject.name} to ${plural(Number(replicas), 'replica')}`);
      close();
    },
  });

  const submit = (event: FormEvent) => {
    event.preventDefault();
    mutation.mutate();
  };

  return (
    <Modal opened onClose={close} title={`Scale ${subject.name}`} size={500}>
      <form onSubmit={submit}>
        <Stack>
          <NumberInput
            label="Replicas"
            required
            allowNegative={false}
            allowDecimal={false}
            data-autofocus
            value={replicas}
            onChange={setReplicas}
            error={mutation.error && ApiError.from(mutation.error).message}
          />
          <CodeBlock label="CLI equivalent" code={kubectl(subject, ['scale', `--replicas=${replicas}`])} />
          <Group justify="end" gap="xs">
            <Button variant="default" onClick={close}>
              Cancel
            </Button>
            <Button type="submit" loading={mutation.isPending}>
              Scale
            </Button>
          </Group>
        </Stack>
      </form>
    </Modal>
  );
}
