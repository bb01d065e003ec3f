import { Divider, Group, Modal, Select, Stack, Text, Title } from '@mantine/core';
import { useMutation } from '@tanstack/react-query';
import { Download } from 'lucide-react';
import { useState } from 'react';
import { request } from '@/api/client';
import { objectPath, TENANTS, type Tenant } from '@/api/resources';
import { useSelf } from '@/api/session';
import { ActionButton } from '@/components/actions';
import { CodeBlock } from '@/components/CodeBlock';
import { ErrorNotice } from '@/components/states';
import { download } from '@/lib/download';
import { command } from '@/lib/format';
import { projectOf } from '@/lib/tenant';
import { parseYamlMapping, toYaml } from '@/lib/yaml';
import { exactDuration } from './sleep';
import { isSpace, tenantAction, tenantCommand } from './tenant';

const LIFETIMES = [3600, 8 * 3600, 86_400].map((seconds) => ({
  value: String(seconds),
  label: exactDuration(seconds),
}));

/** The ways to point kubectl at a tenant cluster or a space. */
export function ConnectDialog({ tenant, onClose }: { tenant: Tenant; onClose: () => void }) {
  const { user } = useSelf();
  return (
    <Modal opened onClose={onClose} title={`Connect to ${tenant.metadata.name}`} size={560}>
      <Stack gap={8}>
        <Title order={3}>With the CLI</Title>
        <Text c="dimmed">Adds a context to your kubeconfig and switches to it.</Text>
        <CodeBlock label="connect command" code={tenantCommand('connect', tenant)} />
        <Text c="dimmed">
          If the CLI is not logged in yet, run this first.{user && ' For single sign-on, leave out --user.'}
        </Text>
        <LoginCommand />
        {!isSpace(tenant) && (
          <>
            <Divider my={8} />
            <Title order={3}>With a kubeconfig file</Title>
            <KubeconfigDownload tenant={tenant} />
          </>
        )}
      </Stack>
    </Modal>
  );
}

/** The command that logs the CLI in as the current user. */
export function LoginCommand() {
  const { user } = useSelf();
  const login = command(
    'hanse',
    'login',
    location.origin,
    ...(user ? ['--user', user.name] : ['--access-key-file', '-']),
  );
  return <CodeBlock label="login command" code={login} />;
}

function KubeconfigDownload({ tenant }: { tenant: Tenant }) {
  const [lifetime, setLifetime] = useState('86400');
  const fileName = `${projectOf(tenant)}-${tenant.metadata.name}.kubeconfig`;
  const mutation = useMutation({
    // The function returns nothing, so that the cache of mutations never holds the token.
    mutationFn: async () => {
      const body = { spec: { certificateTTL: Number(lifetime) } };
      const path = objectPath(TENANTS, tenant, 'kubeconfig');
      const { status } = await request<{ status: { kubeConfig: string } }>(path, { body });
      download(fileName, toYaml(parseYamlMapping(status.kubeConfig)));
    },
  });
  return (
    <>
      <Text c="dimmed">
        The file contains a token that acts as you, in this tenant cluster only. It also stops working when you sign
        out. For automation, create an access key instead.
      </Text>
      <Group align="end" gap="xs">
        <Select label="Valid for" w={140} data={LIFETIMES} value={lifetime} onChange={(next) => setLifetime(next!)} />
        <ActionButton
          icon={Download}
          requires={tenantAction('use', tenant)}
          loading={mutation.isPending}
          data-autofocus
          onClick={() => mutation.mutate()}
        >
          Download kubeconfig
        </ActionButton>
      </Group>
      <ErrorNotice error={mutation.error} />
      {mutation.isSuccess && (
        <CodeBlock label="kubectl command" code={command('kubectl', '--kubeconfig', fileName, 'get', 'namespaces')} />
      )}
    </>
  );
}
