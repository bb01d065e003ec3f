import { Button, Checkbox, Group, Modal, Stack, Text, TextInput } from '@mantine/core';
import { useMutation } from '@tanstack/react-query';
import { Box } from 'lucide-react';
import { useEffect, useRef, useState, type FormEvent } from 'react';
import { objectPath, TENANTS } from '@/api/resources';
import { write } from '@/api/write';
import { ActionButton } from '@/components/actions';
import { CodeBlock } from '@/components/CodeBlock';
import { Feed, FeedItem, Folded } from '@/components/Conditions';
import { Card } from '@/components/Page';
import { ErrorNotice, Notice } from '@/components/states';
import { excerpt, sentence } from '@/lib/format';
import { tenantState } from '@/lib/tenant';
import { SourceText, type DialogProps } from './dialogs';
import { restoreCommand, sourceField } from './model';
import { groupOutcomes, hasOutcome, type NamespaceRestore } from './namespace';

/** Most objects that are listed for one outcome. */
const MAX_LISTED = 200;

interface Request {
  namespace: string;
  overwrite: boolean;
  dryRun: boolean;
}

/** Sends previews and restores. The server stops either when its request ends, which it does with the dialog. */
function useNamespaceRestore({ tenant, source }: Omit<DialogProps, 'onClose'>) {
  const running = useRef<AbortController>(undefined);
  useEffect(() => () => running.current?.abort(), []);

  return useMutation({
    mutationFn: ({ dryRun, ...fields }: Request) => {
      running.current?.abort();
      running.current = new AbortController();

      const options = { body: { ...sourceField(source), ...fields }, dryRun, signal: running.current.signal };
      return write<NamespaceRestore>(objectPath(TENANTS, tenant, 'namespacerestore'), options);
    },
  });
}

/** Restores one namespace. It does so only after a preview of the same request. */
export function NamespaceDialog({ tenant, source, onClose }: DialogProps) {
  const [typed, setTyped] = useState('');
  const [overwrite, setOverwrite] = useState(false);
  const { mutate, reset, data, error, isPending, variables } = useNamespaceRestore({ tenant, source });

  const namespace = typed.trim();
  const isRestoring = isPending && !variables.dryRun;
  const preview = data?.dryRun ? data : undefined;
  const result = data?.dryRun ? undefined : data;

  const submit = (event: FormEvent) => {
    event.preventDefault();
    if (namespace && !isPending) mutate({ namespace, overwrite, dryRun: true });
  };
  const changeNamespace = (value: string) => {
    setTyped(value);
    reset();
  };
  const changeOverwrite = (value: boolean) => {
    setOverwrite(value);
    if (variables) mutate({ namespace, overwrite: value, dryRun: true });
  };

  const blocker = preview
    ? !hasOutcome(preview, 'Create', 'Overwrite') && 'There is nothing to restore.'
    : 'Look at the preview first.';

  return (
    <Modal
      opened
      onClose={onClose}
      closeOnClickOutside={false}
      title={`Restore a namespace of ${tenant.metadata.name}`}
      size={640}
    >
      <form onSubmit={submit}>
        <Stack>
          <Text>
            Missing objects are created with your permissions, as they were <SourceText source={source} />. Nothing is
            deleted.{' '}
            {tenantState(tenant) === 'Sleeping'
              ? 'The preview wakes the tenant cluster.'
              : 'The tenant cluster keeps running.'}
          </Text>
          <TextInput
            label="Namespace"
            description="It may have been deleted."
            required
            data-autofocus
            autoComplete="off"
            autoCapitalize="none"
            disabled={isRestoring}
            value={typed}
            onChange={({ currentTarget }) => changeNamespace(currentTarget.value)}
          />
          <Checkbox
            label="Overwrite objects that have changed since"
            disabled={isRestoring}
            checked={overwrite}
            onChange={({ currentTarget }) => changeOverwrite(currentTarget.checked)}
          />
          <div role="status">
            {isRestoring && (
              <Text c="dimmed">Restoring. If you close this dialog, it stops. Repeat it to continue.</Text>
            )}
            {preview && <Text fw={500}>Preview. Nothing has changed yet.</Text>}
            {result && <Verdict result={result} />}
          </div>
          {data && <Outcomes restore={data} />}
          <ErrorNotice error={error} />
          {preview && (
            <CodeBlock
              label="CLI equivalent"
              code={restoreCommand(tenant, source, '--namespace', namespace, overwrite && '--overwrite')}
            />
          )}
          <Group justify="end" gap="xs">
            <Button variant="default" onClick={onClose}>
              {result ? 'Close' : 'Cancel'}
            </Button>
            <Button
              type="submit"
              variant="default"
              disabled={!namespace || isRestoring}
              loading={isPending && !isRestoring}
            >
              Preview
            </Button>
            <ActionButton
              color={overwrite ? 'red' : undefined}
              disabledReason={blocker}
              loading={isRestoring}
              onClick={() => mutate({ namespace, overwrite, dryRun: false })}
            >
              Restore
            </ActionButton>
          </Group>
        </Stack>
      </form>
    </Modal>
  );
}

function Verdict({ result }: { result: NamespaceRestore }) {
  return hasOutcome(result, 'Failed') ? (
    <Notice tone="warning">
      Namespace {result.namespace} is restored in part. Remove the causes below, and repeat it.
    </Notice>
  ) : (
    <Notice tone="success">Namespace {result.namespace} is restored.</Notice>
  );
}

function Outcomes({ restore }: { restore: NamespaceRestore }) {
  return (
    <>
      {restore.warnings?.map((warning) => (
        <Notice key={warning} tone="warning">
          {sentence(warning)}
        </Notice>
      ))}
      <Card flush>
        {groupOutcomes(restore).map(({ outcome, tone, summary, objects }) => (
          <Folded key={outcome} summary={summary} open={tone !== 'neutral'}>
            <Feed>
              {objects.slice(0, MAX_LISTED).map(({ apiVersion, kind, name, message = '' }) => (
                <FeedItem key={`${apiVersion}/${kind}/${name}`} icon={Box} tone={tone} title={`${kind} ${name}`}>
                  {excerpt(sentence(message))}
                </FeedItem>
              ))}
              {objects.length > MAX_LISTED && (
                <FeedItem icon={Box} tone={tone} title={`${objects.length - MAX_LISTED} more, which the CLI lists`} />
              )}
            </Feed>
          </Folded>
        ))}
      </Card>
    </>
  );
}
