import { Button, Group, Modal, Stack, Text } from '@mantine/core';
import { useMutation, useQuery } from '@tanstack/react-query';
import type { FormEvent, ReactNode } from 'react';
import { ApiError } from '@/api/client';
import type { Action } from '@/api/session';
import type { WriteOptions } from '@/api/write';
import { ActionButton } from '@/components/actions';
import { CodeBlock } from '@/components/CodeBlock';
import { LossNotice, refusalOf } from '@/components/loss';
import { ErrorNotice, Notice } from '@/components/states';
import { sentence } from '@/lib/format';

interface CheckedDialogProps {
  title: string;
  /** Label of the button, which names the action. */
  action: string;
  danger?: boolean;
  requires: Action;
  /** The values of the fields. The dry run is repeated when they change. */
  inputs: unknown[];
  /** Why the action cannot be checked yet. */
  incomplete?: string;
  /** What a successful dry run means. */
  accepted: string;
  /** The equivalent command. */
  cli: string;
  run: (options: WriteOptions) => Promise<unknown>;
  onDone: () => void;
  onClose: () => void;
  /** The fields. */
  children: ReactNode;
}

/** A dialog whose action is enabled only after the server has accepted it as a dry run. */
export function CheckedDialog(props: CheckedDialogProps) {
  const { title, inputs, incomplete, run, onClose } = props;
  const check = useQuery({
    queryKey: ['dry-run', title, inputs],
    queryFn: () => refusalOf(run({ dryRun: true })),
    enabled: !incomplete,
    gcTime: 0,
  });
  const mutation = useMutation({ mutationFn: () => run({ confirmLoss: check.data?.code }), onSuccess: props.onDone });

  const unchecked = check.isError ? 'The dry run has failed.' : check.isPending && 'The dry run is in progress.';
  const disabledReason = incomplete ?? unchecked;

  const submit = (event: FormEvent) => {
    event.preventDefault();
    if (!disabledReason && !mutation.isPending) mutation.mutate();
  };

  const retry = (
    <Button variant="default" loading={check.isFetching} onClick={() => void check.refetch()}>
      Check again
    </Button>
  );

  return (
    <Modal opened onClose={onClose} title={title} size={560}>
      <form onSubmit={submit} onChange={() => mutation.isError && mutation.reset()} noValidate>
        <Stack>
          {props.children}
          <div role="status">
            {check.isLoading && <Text c="dimmed">Checking with a dry run…</Text>}
            <LossNotice losses={check.data?.losses} />
            {check.data === null && !mutation.error && <Notice tone="success">{props.accepted}</Notice>}
          </div>
          {check.error && (
            <Notice tone="danger" title="The dry run has failed. Nothing has changed." action={retry}>
              {sentence(ApiError.from(check.error).message)}
            </Notice>
          )}
          {!incomplete && <CodeBlock label="CLI equivalent" code={props.cli} />}
          <ErrorNotice error={mutation.error} />
          <Group justify="end" gap="xs">
            <Button variant="default" onClick={onClose}>
              Cancel
            </Button>
            <ActionButton
              type="submit"
              color={props.danger || check.data ? 'red' : undefined}
              requires={props.requires}
              disabledReason={disabledReason}
              loading={mutation.isPending}
            >
              {props.action}
              {check.data && ' anyway'}
            </ActionButton>
          </Group>
        </Stack>
      </form>
    </Modal>
  );
}
