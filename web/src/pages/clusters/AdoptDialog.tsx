import { Box, Button, Checkbox, Group, List, Modal, Select, Stack, Text, TextInput } from '@mantine/core';
import { useMutation } from '@tanstack/react-query';
import { useState, type FormEvent } from 'react';
import { request } from '@/api/client';
import { useList } from '@/api/live';
import {
  CLUSTERS,
  objectPath,
  PROJECTS,
  SPACES,
  TENANTS,
  type Cluster,
  type Project,
  type Tenant,
} from '@/api/resources';
import { create } from '@/api/write';
import { CodeBlock } from '@/components/CodeBlock';
import { ErrorNotice, Notice } from '@/components/states';
import { command, sentence } from '@/lib/format';
import { useGo } from '@/lib/navigation';
import { paths } from '@/lib/paths';
import { projectNamespace } from '@/lib/tenant';
import { useCatalog } from '../create-tenant/catalog';

/** The response of the subresource `adoptionplan`. */
interface Plan {
  namespace: string;
  /** The release of its vCluster. It is empty if the namespace becomes a space. */
  release: string;
  adoption: NonNullable<NonNullable<Tenant['spec']>['adoption']>;
  blockers: string[];
  rejectedPods: { name: string; reason: string }[];
  warnings: string[];
  changes: string[];
}

/** Shows what the adoption of a namespace would do, and then adopts it as a tenant cluster or a space. */
export function AdoptDialog({ cluster, onClose }: { cluster: Cluster; onClose: () => void }) {
  const [namespace, setNamespace] = useState('');
  const check = useMutation({
    mutationFn: () => request<Plan>(objectPath(CLUSTERS, cluster, 'adoptionplan'), { query: { namespace } }),
  });
  const submit = (event: FormEvent) => {
    event.preventDefault();
    check.mutate();
  };

  const plan = check.data;
  return (
    <Modal opened onClose={onClose} title="Adopt a namespace" size={720} closeOnClickOutside={false}>
      <Stack>
        <form onSubmit={submit}>
          <TextInput
            label="Namespace"
            description="A namespace with a vCluster becomes a tenant cluster, and any other a space."
            data-autofocus
            value={namespace}
            onChange={(event) => {
              setNamespace(event.currentTarget.value.trim());
              check.reset();
            }}
            inputContainer={(input) => (
              <Group align="start" wrap="nowrap">
                <Box flex={1}>{input}</Box>
                <Button type="submit" variant="default" disabled={!namespace} loading={check.isPending}>
                  Check
                </Button>
              </Group>
            )}
          />
        </form>
        <ErrorNotice error={check.error} />
        {plan?.blockers.map((blocker) => (
          <Notice key={blocker} tone="danger" title="It cannot be adopted">
            {sentence(blocker)}
          </Notice>
        ))}
        {plan?.blockers.length === 0 && <AdoptForm cluster={cluster.metadata.name} plan={plan} />}
      </Stack>
    </Modal>
  );
}

function AdoptForm({ cluster, plan }: { cluster: string; plan: Plan }) {
  const go = useGo();
  const projects = useList(PROJECTS).items;
  const [project, setProject] = useState('');
  const [template, setTemplate] = useState<string | null>(null);
  const [name, setName] = useState(plan.release || plan.namespace);
  const [accepted, setAccepted] = useState(plan.rejectedPods.length === 0);

  const { namespace, release, adoption } = plan;
  const adopt = useMutation({
    mutationFn: (): Promise<unknown> => {
      const metadata = { name, namespace: projectNamespace(project) };
      if (!release) {
        const templateRef = template ? { name: template } : undefined;
        return create(SPACES, { metadata, spec: { adoption, templateRef, clusterRef: { cluster, namespace } } });
      }

      const clusterRef = { cluster, namespace, virtualCluster: release };
      return create(TENANTS, { metadata, spec: { adoption, clusterRef } });
    },
    onSuccess: () => go((release ? paths.tenant : paths.space)(project, name)),
  });

  const flags = ['--project', project || 'PROJECT', '--cluster', cluster, '--namespace', namespace];
  if (template) flags.push('--template', template);
  const cli = command('hanse', release ? 'tenant' : 'space', 'adopt', name, ...flags);
  const chosenProject = projects.find(({ metadata }) => metadata.name === project);
  return (
    <>
      <Lines title="No pod restarts. Hanse changes this:" lines={plan.changes.map(sentence)} />
      <Lines
        title="These pods keep running, but could not be created again:"
        lines={plan.rejectedPods.map((pod) => `${pod.name}: ${pod.reason}`)}
      />
      {plan.warnings.map((warning) => (
        <Notice key={warning} tone="warning">
          {sentence(warning)}
        </Notice>
      ))}
      <Group grow>
        <Select
          label="Project"
          searchable
          data={projects.map(({ metadata }) => metadata.name)}
          value={project || null}
          onChange={(chosen) => {
            setProject(chosen ?? '');
            setTemplate(null);
          }}
        />
        <TextInput label="Name" value={name} onChange={(event) => setName(event.currentTarget.value.trim())} />
      </Group>
      {!release && chosenProject && <TemplateSelect project={chosenProject} value={template} onChange={setTemplate} />}
      {plan.rejectedPods.length > 0 && (
        <Checkbox
          label="Adopt it, although those pods cannot start again"
          checked={accepted}
          onChange={(event) => setAccepted(event.currentTarget.checked)}
        />
      )}
      <CodeBlock label="CLI equivalent" code={cli} />
      <ErrorNotice error={adopt.error} />
      <Group justify="end">
        <Button disabled={!project || !name || !accepted} loading={adopt.isPending} onClick={() => adopt.mutate()}>
          {release ? 'Adopt as tenant cluster' : 'Adopt as space'}
        </Button>
      </Group>
    </>
  );
}

interface TemplateSelectProps {
  project: Project;
  value: string | null;
  onChange: (template: string | null) => void;
}

function TemplateSelect({ project, value, onChange }: TemplateSelectProps) {
  const { templates } = useCatalog(project, SPACES);
  return (
    <Select
      label="Template"
      description="In a project with compute quotas, the space needs a template that has limits."
      placeholder="No template"
      nothingFoundMessage="The project's policy allows no space template."
      allowDeselect
      data={templates.map(({ metadata }) => metadata.name)}
      value={value}
      onChange={onChange}
    />
  );
}

function Lines({ title, lines }: { title: string; lines: string[] }) {
  if (lines.length === 0) return null;
  return (
    <div>
      <Text fw={600}>{title}</Text>
      <List size="sm">
        {lines.map((line) => (
          <List.Item key={line}>{line}</List.Item>
        ))}
      </List>
    </div>
  );
}
