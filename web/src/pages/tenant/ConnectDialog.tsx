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
import { getIn } from '@/lib/json';
import { projectOf } from '@/lib/tenant';
import { parseYamlMapping, toYaml } from '@/lib/yaml';
import { exactDuration } from './sleep';
import { isSpace, tenantAction, tenantCommand } from './tenant';

const LIFETIMES = [3600, 8 * 3600, 86_400].map((seconds) => ({
  value: String(seconds),
  label: exactDuration(seconds),
}));

const CA_FILE = 'hanse-ca.pem';
const UNUSED_TOKEN_SECONDS = 60;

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
        {isSpace(tenant) ? <LoginCommand /> : <LoginWithCa tenant={tenant} />}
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
export function LoginCommand({ caFile }: { caFile?: string }) {
  const { user } = useSelf();
  const login = command(
    'hanse',
    'login',
    location.origin,
    ...(user ? ['--user', user.name] : ['--access-key-file', '-']),
    ...(caFile ? ['--ca-file', caFile] : []),
  );
  return <CodeBlock label="login command" code={login} />;
}

/** Returns a kubeconfig whose token is valid for `seconds`. */
async function requestKubeconfig(tenant: Tenant, seconds: number) {
  const path = objectPath(TENANTS, tenant, 'kubeconfig');
  const body = { spec: { certificateTTL: seconds } };
  return parseYamlMapping((await request<{ status: { kubeConfig: string } }>(path, { body })).status.kubeConfig);
}

/** The login command, and the CA certificate that it needs unless the installation has a public certificate. */
function LoginWithCa({ tenant }: { tenant: Tenant }) {
  const mutation = useMutation({
    // Only a kubeconfig tells a member whether this address needs the CA. Its token is dropped.
    mutationFn: async () => {
      const config = await requestKubeconfig(tenant, UNUSED_TOKEN_SECONDS);
      const encoded = getIn(config, 'clusters[0].cluster.certificate-authority-data');
      if (typeof encoded === 'string') download(CA_FILE, atob(encoded));
      return { isPrivate: typeof encoded === 'string' };
    },
  });
  const { isPrivate } = mutation.data ?? {};

  return (
    <>
      <LoginCommand caFile={isPrivate ? CA_FILE : undefined} />
      <Group gap="xs" justify="space-between">
        <Text c="dimmed" flex="1 1 240px" role="status">
          {isPrivate === undefined && 'If the CLI does not trust the server, it needs the certificate of the CA.'}
          {isPrivate === true && `Run the command in the directory that has ${CA_FILE}.`}
          {isPrivate === false && 'This address has a public certificate, so the CLI needs no CA file.'}
        </Text>
        <ActionButton
          variant="default"
          icon={Download}
          requires={tenantAction('use', tenant)}
          loading={mutation.isPending}
          onClick={() => mutation.mutate()}
        >
          Download CA
        </ActionButton>
      </Group>
      <ErrorNotice error={mutation.error} />
    </>
  );
}

function KubeconfigDownload({ tenant }: { tenant: Tenant }) {
  const [lifetime, setLifetime] = useState('86400');
  const fileName = `${projectOf(tenant)}-${tenant.metadata.name}.kubeconfig`;
  const mutation = useMutation({
    // The function returns nothing, so that the cache of mutations never holds the token.
    mutationFn: async () => download(fileName, toYaml(await requestKubeconfig(tenant, Number(lifetime)))),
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
