import { Button, Group, Modal, Select, Stack, Text, TextInput } from '@mantine/core';
import { useMutation, useQuery } from '@tanstack/react-query';
import { useState, type FormEvent } from 'react';
import { request } from '@/api/client';
import { objectPath, PROJECTS, TENANTS, type Tenant } from '@/api/resources';
import { write } from '@/api/write';
import { Age } from '@/components/Age';
import { CodeBlock } from '@/components/CodeBlock';
import { ErrorNotice, Notice } from '@/components/states';
import { command } from '@/lib/format';
import { projectOf } from '@/lib/tenant';
import type { AllowedNodes } from './kinds';

interface NodeToken {
  status: { claim: string; command: string; expires: string };
}

/** Creates a claim for a machine of the user's own, and shows the command that joins it. */
export function JoinDialog({ tenant, onClose }: { tenant: Tenant; onClose: () => void }) {
  const [text, setText] = useState('');
  const [profileRef, setProfileRef] = useState<string>();

  const { name } = tenant.metadata;
  const project = projectOf(tenant);
  const nodeName = text.trim() || undefined;
  const { data, error, isPending, mutate } = useMutation({
    mutationFn: () =>
      write<NodeToken>(objectPath(TENANTS, tenant, 'nodetoken'), { body: { spec: { nodeName, profileRef } } }),
    gcTime: 0,
  });

  const submit = (event: FormEvent) => {
    event.preventDefault();
    if (!data && !isPending) mutate();
  };

  const flags: string[] = [];
  if (nodeName) flags.push('--node-name', nodeName);
  if (profileRef) flags.push('--profile', profileRef);
  const cli = command('hanse', 'node', 'token', name, '--project', project, ...flags);

  return (
    <Modal opened onClose={onClose} title={`Join a machine to ${name}`} size={640} closeOnClickOutside={false}>
      <form onSubmit={submit}>
        <Stack>
          {data ? (
            <>
              <Text>Run this as root on the machine. It joins as the node {data.status.claim}.</Text>
              <CodeBlock label="join command" code={data.status.command} maxHeight={160} />
              <Notice tone="warning">
                The command contains a secret, and is shown only once. It joins one machine, and expires{' '}
                <Age time={data.status.expires} relative />.
              </Notice>
            </>
          ) : (
            <>
              <Text c="dimmed">
                The machine needs Linux with systemd, iptables and curl. It dials out to the servers, and needs no
                inbound port. It can read the secrets of the pods that run on it.
              </Text>
              <TextInput
                label="Node name"
                placeholder="Generated if empty"
                data-autofocus
                value={text}
                onChange={({ currentTarget }) => setText(currentTarget.value)}
              />
              <ProfileSelect project={project} value={profileRef} onChange={setProfileRef} />
              <CodeBlock label="CLI equivalent" code={cli} />
              <ErrorNotice error={error} />
            </>
          )}
          <Group justify="end" gap="xs">
            <Button variant="default" onClick={onClose}>
              {data ? 'Done' : 'Cancel'}
            </Button>
            {!data && (
              <Button type="submit" loading={isPending}>
                Create join command
              </Button>
            )}
          </Group>
        </Stack>
      </form>
    </Modal>
  );
}

interface ProfileSelectProps {
  project: string;
  value?: string;
  onChange: (name?: string) => void;
}

/** A choice among the profiles that a project may use, if there are any. */
function ProfileSelect({ project, value, onChange }: ProfileSelectProps) {
  const { data, error } = useQuery({
    queryKey: ['node-profiles', project],
    queryFn: () => request<AllowedNodes>(objectPath(PROJECTS, { metadata: { name: project } }, 'nodetypes')),
  });
  if (!data?.nodeProfiles?.length) return <ErrorNotice error={error} />;
  return (
    <Select
      label="Node profile"
      description="It gives the node labels, annotations and taints."
      placeholder={data.defaultNodeProfile || 'None'}
      clearable
      clearButtonProps={{ 'aria-label': 'Remove the node profile' }}
      data={data.nodeProfiles.map(({ metadata }) => metadata.name)}
      value={value ?? null}
      onChange={(name) => onChange(name ?? undefined)}
    />
  );
}
