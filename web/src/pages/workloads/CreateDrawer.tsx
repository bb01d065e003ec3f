import { Button, Drawer, Group, Stack, Text } from '@mantine/core';
import { useMutation } from '@tanstack/react-query';
import { useState } from 'react';
import { ApiError } from '@/api/client';
import { apiPath, type Tenant } from '@/api/resources';
import { STRICT, write } from '@/api/write';
import { CodeBlock } from '@/components/CodeBlock';
import { DISCARD_QUESTION } from '@/components/editor/ObjectForm';
import { YamlEditor } from '@/components/editor/YamlEditor';
import { notifySuccess } from '@/components/notify';
import { ErrorNotice, Notice } from '@/components/states';
import { command, plural } from '@/lib/format';
import { tenantCommand } from '../tenant/tenant';
import { COMMON_KINDS, resourceOf, type Kind } from './kinds';
import { planCreation, starter, type Creation } from './manifests';
import { useDrawer } from './useDrawer';
import type { Kinds } from './useKinds';

interface Props {
  tenant: Tenant;
  api: string;
  kinds: Kinds;
  /** The kind whose example the editor starts with. */
  kind: Kind;
  namespace?: string;
}

const identity = ({ namespace, body }: Creation) => JSON.stringify([namespace, body]);

/** An editor for manifests, which are created in their order. */
export function CreateDrawer({ tenant, api, kinds, kind, namespace = 'default' }: Props) {
  const { close } = useDrawer();
  const [initial] = useState(() => starter(kind, namespace));
  const [source, setSource] = useState(initial);
  // After a failure, the next attempt skips the objects that exist by then.
  const [created, setCreated] = useState<Creation[]>([]);

  const mutation = useMutation({
    mutationFn: async () => {
      const all = planCreation(source, [...COMMON_KINDS, ...kinds.others], namespace);
      const done = new Set(created.map(identity));
      for (const next of all.filter((each) => !done.has(identity(each)))) {
        const path = apiPath(resourceOf(next.kind, api), { namespace: next.namespace });
        await write(path, { body: next.body, query: STRICT }).catch((error: unknown) => {
          throw new Error(`${next.title} was not created: ${ApiError.from(error).message}`);
        });
        setCreated((earlier) => [...earlier, next]);
      }

      notifySuccess(`Created ${all.length === 1 ? all[0]?.title : plural(all.length, 'object')}.`);
      close();
    },
  });

  const cli = `${tenantCommand('connect', tenant)} && ${command('kubectl', 'create', '-f', 'FILE')}`;
  return (
    <Drawer
      opened
      onClose={() => (source === initial || confirm(DISCARD_QUESTION)) && close()}
      title={`Create objects in ${tenant.metadata.name}`}
      size="min(760px, 92vw)"
    >
      <Stack gap="sm">
        <Text c="dimmed">
          Edit this example, or paste manifests that are separated by <code>---</code>. Those without a namespace go to{' '}
          {namespace}.
        </Text>
        <YamlEditor label="Manifests" value={source} onChange={setSource} unchecked minHeight={240} maxHeight="55dvh" />
        <ErrorNotice error={mutation.error} />
        {mutation.isError && created.length > 0 && (
          <Notice>
            Already created, and skipped when you try again: {created.map(({ title }) => title).join(', ')}.
          </Notice>
        )}
        <CodeBlock label="CLI equivalent" code={cli} />
        <Group gap="xs" justify="end">
          <Button variant="default" onClick={close}>
            Cancel
          </Button>
          <Button loading={mutation.isPending} onClick={() => mutation.mutate()}>
            Create
          </Button>
        </Group>
      </Stack>
    </Drawer>
  );
}
