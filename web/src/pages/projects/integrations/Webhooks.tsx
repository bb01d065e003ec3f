import { Checkbox, Stack, Textarea, TextInput } from '@mantine/core';
import { Lock, Plus, Send, Webhook as WebhookIcon } from 'lucide-react';
import { useState } from 'react';
import { useList } from '@/api/live';
import { objectKey, type Project } from '@/api/resources';
import { useCan } from '@/api/session';
import { runCommand } from '@/api/write';
import { ActionButton, ActionMenuItem } from '@/components/actions';
import { Age } from '@/components/Age';
import { Badge } from '@/components/Badge';
import { CodeBlock } from '@/components/CodeBlock';
import { FormDrawer } from '@/components/editor/ObjectForm';
import { useEditor } from '@/components/editor/useEditor';
import { Card } from '@/components/Page';
import { EmptyState, Loading, Notice } from '@/components/states';
import { DataTable, type Column } from '@/components/table/DataTable';
import { sentence } from '@/lib/format';
import { useSearchParams } from '@/lib/navigation';
import { projectNamespace, projectOf } from '@/lib/tenant';
import { DeleteItem } from '../../nodes/DeleteItem';
import { NameField } from '../../nodes/fields';
import { terminatingReason } from '../actions';
import { createCommand, deliveryState, EVENT_TYPES, newSecret, WEBHOOKS, type Webhook } from './webhook';

function count(id: 'delivered' | 'pending' | 'dropped'): Column<Webhook> {
  return { id, header: sentence(id), width: 92, align: 'right', value: ({ status }) => status?.[id] ?? 0 };
}

const COLUMNS: Column<Webhook>[] = [
  { id: 'name', header: 'Name', width: 150, value: ({ metadata }) => metadata.name },
  {
    id: 'status',
    header: 'Status',
    width: 116,
    cell: (webhook) => {
      const { label, tone, message } = deliveryState(webhook);
      return (
        <Badge tone={tone} hint={message}>
          {label}
        </Badge>
      );
    },
  },
  { id: 'url', header: 'URL', value: ({ spec }) => spec?.url },
  { id: 'events', header: 'Events', wideOnly: true, value: ({ spec }) => spec?.events?.join(', ') || 'All' },
  count('delivered'),
  count('pending'),
  count('dropped'),
];

export function Webhooks({ project }: { project: Project }) {
  const namespace = projectNamespace(project.metadata.name);
  const list = useList(WEBHOOKS, { namespace });
  const [params, update] = useSearchParams();
  const [asked, setAsked] = useState<Webhook>();

  const edited = list.items.find(({ metadata }) => metadata.name === params.edit);
  const tested = list.items.find(
    ({ metadata, status }) =>
      asked && metadata.uid === asked.metadata.uid && status?.observedTest === asked.status?.requestedTest,
  );

  const close = () => update({ create: undefined, edit: undefined });
  const sendTest = async (webhook: Webhook) => setAsked(await runCommand(WEBHOOKS, webhook, 'test'));
  const add = (
    <ActionButton
      icon={Plus}
      requires={{ verb: 'create', resource: WEBHOOKS, namespace }}
      disabledReason={terminatingReason(project)}
      onClick={() => update({ create: 'true' }, { push: true })}
    >
      Add webhook
    </ActionButton>
  );

  return (
    <>
      {tested && <TestResult webhook={tested} />}
      <Card title="Webhooks" actions={add} flush>
        <DataTable
          bare
          label="Webhooks"
          list={list}
          columns={COLUMNS}
          defaultSort="name"
          rowKey={objectKey}
          onRowClick={({ metadata }) => update({ edit: metadata.name }, { push: true })}
          rowMenu={(webhook) => <Actions webhook={webhook} onTest={() => sendTest(webhook)} />}
          empty={<NoWebhooks namespace={namespace} />}
        />
      </Card>
      {params.create && <NewWebhook namespace={namespace} onClose={close} />}
      {edited && <WebhookForm key={edited.metadata.uid} webhook={edited} onClose={close} />}
    </>
  );
}

/** The list is also empty for a member who may not see webhooks. */
function NoWebhooks({ namespace }: { namespace: string }) {
  const { allowed, loading } = useCan({ verb: 'get', resource: WEBHOOKS, namespace });
  if (loading) return <Loading />;
  if (!allowed) return <EmptyState icon={Lock} title="Only the project's administrators see its webhooks" />;
  return (
    <EmptyState icon={WebhookIcon} title="No webhooks yet">
      Add a webhook to get a signed request when a tenant cluster is ready, fails or is about to be deleted.
    </EmptyState>
  );
}

function Actions({ webhook, onTest }: { webhook: Webhook; onTest: () => Promise<unknown> }) {
  const { namespace, name } = webhook.metadata;
  return (
    <>
      <ActionMenuItem icon={Send} requires={{ verb: 'patch', resource: WEBHOOKS, namespace, name }} onClick={onTest}>
        Send test event
      </ActionMenuItem>
      <DeleteItem resource={WEBHOOKS} object={webhook} noun="webhook" consequence="Its pending events are discarded." />
    </>
  );
}

function TestResult({ webhook: { metadata, status } }: { webhook: Webhook }) {
  const { succeeded, message = '' } = status?.lastTest ?? {};
  return (
    <Notice
      tone={succeeded ? 'success' : 'danger'}
      title={`The test of ${metadata.name} has ${succeeded ? 'succeeded' : 'failed'}`}
    >
      {sentence(message)}
    </Notice>
  );
}

function NewWebhook({ namespace, onClose }: { namespace: string; onClose: () => void }) {
  const [secret] = useState(newSecret);
  return <WebhookForm webhook={{ metadata: { name: '', namespace }, spec: { url: '', secret } }} onClose={onClose} />;
}

function WebhookForm({ webhook, onClose }: { webhook: Webhook; onClose: () => void }) {
  const editor = useEditor(WEBHOOKS, webhook);

  const secret = editor.text('spec.secret').value;
  const { tone, message = '' } = deliveryState(webhook);
  const retry = webhook.status?.nextRetryTime;

  return (
    <FormDrawer
      title={editor.isNew ? 'Add a webhook' : `Webhook ${webhook.metadata.name}`}
      editor={editor}
      cli={editor.isNew ? createCommand(editor.draft, projectOf(webhook)) : undefined}
      onClose={onClose}
    >
      {tone === 'danger' && (
        <Notice tone="warning" title="The last request has failed">
          {sentence(message)}
          {retry && (
            <div>
              Next retry: <Age time={retry} relative />
            </div>
          )}
        </Notice>
      )}
      <NameField editor={editor} />
      <TextInput
        label="URL"
        required
        description="A public HTTPS URL, or a destination that the operator allows."
        {...editor.text('spec.url')}
      />
      <Checkbox.Group label="Events" description="If none is selected, all are sent." {...editor.list('spec.events')}>
        <Stack gap={8} my={6}>
          {Object.entries(EVENT_TYPES).map(([type, label]) => (
            <Checkbox key={type} value={type} label={label} />
          ))}
        </Stack>
      </Checkbox.Group>
      <Textarea
        label="CA certificates"
        description="In PEM. Needed only if the receiver has a private CA."
        {...editor.text('spec.caCertificates')}
      />
      {secret && (
        <>
          <Notice title="Copy the signing secret now">
            The receiver verifies requests with it. It is not shown again.
          </Notice>
          <CodeBlock label="signing secret" code={secret} />
        </>
      )}
    </FormDrawer>
  );
}
