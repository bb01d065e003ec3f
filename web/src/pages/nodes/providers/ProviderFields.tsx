import { Autocomplete, Checkbox, Group, Select, Stack, TagsInput, Text, Textarea, TextInput } from '@mantine/core';
import { useState } from 'react';
import { useList } from '@/api/live';
import { CLUSTERS } from '@/api/resources';
import type { Editor } from '@/components/editor/useEditor';
import { Notice } from '@/components/states';
import { getIn } from '@/lib/json';
import { CountField, MapField, NameField } from '../fields';
import type { NodeProvider } from '../kinds';
import classes from '../nodes.module.css';
import { presetOf, PRESETS, withPreset } from './presets';
import { CONTAINER_DISK, declaredTypes, KIND_LABELS, kindOf, KINDS, withKind, type ProviderKind } from './provider';
import { PROPERTIES, TypeFields } from './TypeFields';

const DESCRIPTIONS: Record<ProviderKind, string> = {
  simulated: 'Nodes without machines. They run no containers.',
  terraform: 'A module creates each machine, for example in a cloud.',
  kubeVirt: 'Virtual machines in a connected cluster.',
  metal3: 'Bare-metal hosts in a connected cluster. Name their image in the shared properties.',
};
const IMAGE_PROPERTIES = ['url', 'checksum', 'checksum-type', 'format'].map(
  (key) => `metal3.vcluster.com/image-${key}`,
);

interface Props {
  editor: Editor<NodeProvider>;
}

/** The fields of a new or an existing node provider. */
export function ProviderFields({ editor }: Props) {
  // Clearing the last setting removes the kind from the draft.
  const kind = kindOf(editor.draft) ?? kindOf(editor.original) ?? 'simulated';
  return (
    <>
      <NameField editor={editor} />
      <TextInput label="Display name" {...editor.text('spec.displayName')} />
      {editor.isNew && <PresetField editor={editor} />}
      <Select
        label="Kind"
        description={`${DESCRIPTIONS[kind]} The kind cannot be changed later.`}
        readOnly={!editor.isNew}
        data={KINDS.map((value) => ({ value, label: KIND_LABELS[value] }))}
        value={kind}
        onChange={(next) => next !== kind && editor.setDraft((draft) => withKind(draft, next as ProviderKind))}
      />
      {kind === 'simulated' && <Simulated editor={editor} />}
      {kind === 'terraform' && <Terraform editor={editor} />}
      {(kind === 'kubeVirt' || kind === 'metal3') && <ClusterRef editor={editor} kind={kind} />}
      {kind === 'kubeVirt' && <KubeVirt editor={editor} />}
      {kind !== 'simulated' && (
        <Checkbox
          label="Tenant clusters have separate networks"
          description="States that a module or your network keeps their machines apart. Hanse cannot verify this."
          {...editor.flag('spec.separatesTenants')}
        />
      )}
      <MapField
        editor={editor}
        path={['spec', 'properties']}
        label="Shared properties"
        description="All of its node types inherit them."
        noun="property"
        suggestions={kind === 'metal3' ? [...IMAGE_PROPERTIES, ...PROPERTIES] : PROPERTIES}
      />
      <TypeFields editor={editor} kind={kind} />
    </>
  );
}

function PresetField({ editor }: Props) {
  const preset = presetOf(editor.draft);
  return (
    <>
      <Select
        label="Cloud preset"
        placeholder="None"
        description="Replaces the settings below with a module and example node types."
        data={PRESETS.map(({ label }) => label)}
        value={preset?.label ?? null}
        onChange={(label) => editor.setDraft((draft) => withPreset(draft, label))}
      />
      {preset && (
        <Notice tone="warning" title={`This module has never been run against ${preset.label}`}>
          Review it, and try it in a test account first. {preset.credentials} Fill in the shared properties, and replace
          the example costs. Every server needs OpenTofu.
        </Notice>
      )}
    </>
  );
}

function Simulated({ editor }: Props) {
  const field = (key: string) => ({ editor, path: ['spec', 'simulated', key], placeholder: '0' });
  const names = declaredTypes(editor.draft).flatMap(({ name }) => name ?? []);
  return (
    <>
      <Group grow align="start">
        <CountField {...field('provisioningSeconds')} label="Seconds to provision" />
        <CountField {...field('gpuStartupSeconds')} label="Seconds until GPUs appear" />
      </Group>
      <TagsInput
        label="Exhausted types"
        description="The provider reports that it has no capacity for these."
        data={[...new Set(names)]}
        {...editor.list('spec.simulated.exhaustedNodeTypes')}
      />
    </>
  );
}

function Terraform({ editor }: Props) {
  return (
    <>
      <TextInput
        label="Credentials"
        description="Name of a SharedSecret. Its keys become environment variables of OpenTofu."
        {...editor.text('spec.terraform.credentialsSecret')}
      />
      <Module
        editor={editor}
        path="spec.terraform.nodeTemplate"
        label="Machine module"
        description="Creates one machine. In the YAML, a node type can have its own nodeTemplate."
      />
      <Module
        editor={editor}
        path="spec.terraform.nodeEnvironmentTemplate.infrastructure"
        label="Environment module"
        description="Creates what the machines of one tenant cluster share, such as a network."
      />
      <Module
        editor={editor}
        path="spec.terraform.nodeEnvironmentTemplate.kubernetes"
        label="Kubernetes module"
        description="Creates objects in each tenant cluster, such as a CSI driver."
      />
    </>
  );
}

function Module({ editor, path, label, description }: Props & { path: string; label: string; description: string }) {
  let written: string | undefined;
  if (getIn(editor.draft, `${path}.git`) !== undefined) written = 'Git';
  else if (getIn(editor.draft, `${path}.inline`) !== undefined) written = 'Inline';

  // The draft does not tell the source while its fields are empty.
  const [chosen, setChosen] = useState(written ?? 'None');
  const source = written ?? chosen;

  const choose = (next: string | null) => {
    if (!next || next === source) return;
    setChosen(next);

    // An empty source makes the server reject a module that was chosen and then left blank.
    if (next === 'Git') editor.set(path, { git: { repository: '' } });
    else if (next === 'Inline') editor.set(path, { inline: '' });
    else editor.set(path, undefined);
  };
  const text = (key: string) => editor.text(`${path}.${key}`);

  return (
    <Stack gap="sm" role="group" aria-label={label}>
      <Select
        label={label}
        description={description}
        data={['None', 'Inline', 'Git']}
        value={source}
        onChange={choose}
      />
      {source === 'Inline' && (
        <Textarea label="Source" className={classes.source} rows={10} spellCheck={false} {...text('inline')} />
      )}
      {source === 'Git' && (
        <>
          <TextInput label="Repository" required {...text('git.repository')} />
          <Group grow align="start">
            <TextInput label="Branch" {...text('git.branch')} />
            <TextInput label="or tag" {...text('git.tag')} />
            <TextInput label="or commit" {...text('git.commit')} />
          </Group>
          <TextInput label="Directory" {...text('git.subPath')} />
        </>
      )}
      {source !== 'None' && <TextInput label="Time limit of one run" placeholder="60m" {...text('timeout')} />}
    </Stack>
  );
}

function ClusterRef({ editor, kind }: Props & { kind: ProviderKind }) {
  const clusters = useList(CLUSTERS, { enabled: editor.isNew }).items.map(({ metadata }) => metadata.name);
  const field = (key: string) => {
    const input = editor.text(`spec.${kind}.clusterRef.${key}`);
    const error = input.error && !input.value ? 'This is required.' : input.error;
    return { ...input, error, required: true, readOnly: !editor.isNew };
  };
  return (
    <Group grow align="start">
      <Autocomplete label="Connected cluster" data={clusters} {...field('cluster')} />
      <TextInput label="Namespace" {...field('namespace')} />
    </Group>
  );
}

function KubeVirt({ editor }: Props) {
  const image = `${CONTAINER_DISK}.image`;
  return (
    <>
      {getIn(editor.draft, CONTAINER_DISK) !== undefined && (
        <TextInput
          label="Disk image"
          required
          {...editor.text(image)}
          // An empty string keeps the disk in the template.
          onChange={({ currentTarget }) => editor.set(image, currentTarget.value)}
        />
      )}
      <Text size="xs" c="dimmed">
        Edit virtualMachineTemplate in the YAML. To pass GPUs through, give a node type a mergeVirtualMachineTemplate.
      </Text>
    </>
  );
}
