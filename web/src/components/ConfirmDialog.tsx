import { Button, Group, Modal, Stack, TextInput } from '@mantine/core';
import { useMutation } from '@tanstack/react-query';
import { useState, type FormEvent, type ReactNode } from 'react';
import { CodeBlock } from './CodeBlock';
import { openDialog } from './dialogHost';
import { ErrorNotice } from './states';

interface Confirmation {
  title: string;
  /** What will happen, and whether it can be undone. */
  body: ReactNode;
  /** Label of the button, which names the action. */
  action: string;
  danger?: boolean;
  /** Text that the user must type, usually the object's name. */
  typeToConfirm?: string;
  /** The equivalent command. */
  cli?: string;
  /** The action. If it fails, the dialog stays open and shows the error. */
  run: () => Promise<unknown>;
}

/** Asks for confirmation and then runs an action. */
export function confirm(confirmation: Confirmation): void {
  openDialog((close) => <ConfirmDialog {...confirmation} close={close} />);
}

/** The dialog of `confirm`. Render it directly if its body has fields that the action depends on. */
export function ConfirmDialog({
  title,
  body,
  action,
  danger,
  typeToConfirm,
  cli,
  run,
  close,
}: Confirmation & { close: () => void }) {
  const [typed, setTyped] = useState('');
  const mutation = useMutation({ mutationFn: run, onSuccess: close });

  const confirmed = typeToConfirm === undefined || typed.trim() === typeToConfirm;
  const submit = (event: FormEvent) => {
    event.preventDefault();
    if (confirmed && !mutation.isPending) mutation.mutate();
  };

  return (
    <Modal opened onClose={close} title={title} size={500}>
      <form onSubmit={submit}>
        <Stack>
          <div>{body}</div>
          {cli && <CodeBlock label="CLI equivalent" code={cli} />}
          {typeToConfirm !== undefined && (
            <TextInput
              label={`Type ${typeToConfirm} to confirm`}
              value={typed}
              onChange={(event) => setTyped(event.currentTarget.value)}
              autoComplete="off"
              data-autofocus
            />
          )}
          <ErrorNotice error={mutation.error} />
          <Group justify="end" gap="xs">
            <Button variant="default" onClick={close}>
              Cancel
            </Button>
            <Button type="submit" color={danger ? 'red' : undefined} disabled={!confirmed} loading={mutation.isPending}>
              {action}
            </Button>
          </Group>
        </Stack>
      </form>
    </Modal>
  );
}
