import { Button, Checkbox, Group, Select, Stack, Title } from '@mantine/core';
import { useQuery } from '@tanstack/react-query';
import { CircleDashed } from 'lucide-react';
import { request } from '@/api/client';
import { useObject } from '@/api/live';
import { apiPath, PROJECTS, TENANTS, type Cluster, type Template, type Tenant } from '@/api/resources';
import { ObjectForm } from '@/components/editor/ObjectForm';
import { useEditor, type Editor } from '@/components/editor/useEditor';
import { notifySuccess } from '@/components/notify';
import { Card } from '@/components/Page';
import { Notice } from '@/components/states';
import { sentence } from '@/lib/format';
import { getIn } from '@/lib/json';
import { findCondition, hostOf, projectOf, runtimeOf, tenantState } from '@/lib/tenant';
import { parametersOf, resolveVersion, versionChoices, versionsOf } from '../create-tenant/versions';
import { NodeRollout } from '../nodes/NodeRollout';
import { lacksPrivateNodes } from '../nodes/privateNodes';
import { useEndOfLife, useWithdrawn } from '../versions/catalog';
import { describeWindow, MaintenanceWindow } from '../versions/MaintenanceWindow';
import { ChartChange, ChartVersion } from './ChartVersion';
import { DefinitionPreview, useDraftDefinition } from './DefinitionPreview';
import { ValuesField } from './fields';
import { definedVersion } from './preview';
import { TemplateParameters, useTemplates } from './TemplateParameters';
import { definitionOf } from './tenant';
import { carryOver, changeCommands, KUBERNETES_VERSION, pinnedVersion, selectVersion, upgradeBlocker } from './upgrade';

interface FieldsProps {
  tenant: Tenant;
  editor: Editor<Tenant>;
}

/** The download of the Kubernetes version, the warnings about it, and the patch release that is planned. */
export function VersionNotices({ tenant }: { tenant: Tenant }) {
  const { phase, message: plan } = tenant.status?.maintenance ?? {};
  const warnings = ['VersionDownloaded', 'VersionSupported'].map((type) => {
    const { reason, message } = findCondition(tenant, type) ?? {};
    if (!message) return null;
    return (
      <Notice key={type} tone={reason === 'Downloading' ? 'neutral' : 'warning'}>
        {sentence(message)}
      </Notice>
    );
  });

  return (
    <>
      {warnings}
      {plan && <Notice tone={phase === 'Failed' ? 'danger' : 'neutral'}>{sentence(plan)}</Notice>}
    </>
  );
}

/** The progress or failure of an upgrade or a change of configuration. */
export function UpgradeProgress({ tenant }: { tenant: Tenant }) {
  const { status, reason, message = '' } = findCondition(tenant, 'ConfigurationApplied') ?? {};
  if (!status || status === 'True' || reason === 'Pending') return null;
  if (reason === 'Upgrading') {
    return (
      <Notice icon={CircleDashed} title="Upgrading">
        {sentence(message)}
      </Notice>
    );
  }
  return (
    <Notice tone="danger" title={reason === 'RolledBack' ? 'The change was rolled back' : 'The change is not applied'}>
      {sentence(message)}
    </Notice>
  );
}

export function UpgradeTab({ tenant }: { tenant: Tenant }) {
  const editor = useEditor(TENANTS, tenant);
  const inheritedWindow = useInheritedWindow(tenant);

  const props = { tenant, editor };
  const { name } = tenant.metadata;
  const isAsleep = tenantState(tenant) === 'Sleeping';
  const hasChart = runtimeOf(tenant) === 'helm';

  const preview = (
    <Stack gap="sm">
      {hasChart && <ChartChange {...props} />}
      <KubernetesChange {...props} />
      {editor.draft.spec?.templateRef?.name && <DefinitionPreview {...props} />}
    </Stack>
  );

  return (
    <>
      <UpgradeProgress tenant={tenant} />
      <VersionNotices tenant={tenant} />
      {!lacksPrivateNodes(definitionOf(tenant).helmRelease?.values) && <NodeRollout tenant={tenant} />}
      <Card>
        <ObjectForm
          editor={editor}
          views={{ Preview: preview }}
          cli={changeCommands(editor.original, editor.draft)}
          submitLabel="Upgrade"
          onSaved={() => notifySuccess(isAsleep ? `${name} is upgraded when it wakes.` : `Upgrading ${name}.`)}
        >
          {hasChart && <ChartVersion {...props} />}
          <KubernetesVersion {...props} />
          {hasChart && !tenant.spec?.templateRef?.name && <ValuesField editor={editor} />}
          {tenant.spec?.templateRef?.name && (
            <>
              <TemplateVersion {...props} />
              <Title order={2} mt="xs">
                Parameters
              </Title>
              <TemplateParameters {...props} />
            </>
          )}
        </ObjectForm>
      </Card>
      <MaintenanceWindow resource={TENANTS} object={tenant} without={inheritedWindow} />
    </>
  );
}

/** Says which maintenance window applies to a tenant cluster that has none of its own. */
function useInheritedWindow(tenant: Tenant): string {
  const name = projectOf(tenant);
  const { data: project } = useObject(PROJECTS, name);
  // Someone with whom the tenant cluster is shared may not read its project.
  if (!project) return 'It has no window of its own. That of its project applies, if there is one.';

  const inherited = describeWindow(project);
  if (inherited) return `It uses the window of project ${name}. ${inherited}`;
  return `Neither it nor project ${name} has a window, so only a withdrawn release is replaced automatically.`;
}

/** Returns the Kubernetes versions of the tenant cluster's host, and the requested one before and after the edit. */
function useKubernetesVersions({ tenant, editor }: FieldsProps) {
  const path = apiPath(PROJECTS, { name: projectOf(tenant), subresource: 'clusters' });
  const { data, error } = useQuery({ queryKey: [path], queryFn: () => request<{ clusters?: Cluster[] }>(path) });
  const host = data?.clusters?.find(({ metadata }) => metadata.name === hostOf(tenant));
  const offer = (runtimeOf(tenant) === 'pod' ? host?.status?.pod : undefined) ?? host?.status;
  const offered = offer?.kubernetesVersions ?? [];
  const running = tenant.status?.kubernetesVersion?.replace(/^v/, '');

  const resolve = (pinned: string | undefined, annotated: unknown) => {
    const wanted = pinned ?? String(annotated ?? '');
    if (!wanted) return running ?? offer?.defaultKubernetesVersion;
    return selectVersion(offered, wanted, running) ?? wanted;
  };

  const stored = definitionOf(tenant).helmRelease?.values;
  const rendered = useDraftDefinition({ tenant, editor });
  const hasTemplate = Boolean(editor.draft.spec?.templateRef?.name);
  const parts = hasTemplate && rendered.isChanged ? rendered.data : undefined;
  const draftValues = hasTemplate
    ? (parts?.['vcluster.yaml'] ?? stored)
    : definitionOf(editor.draft).helmRelease?.values;
  const pinned = pinnedVersion(draftValues);

  const before = resolve(pinnedVersion(stored), getIn(editor.original, KUBERNETES_VERSION));
  const after = resolve(pinned, definedVersion(parts) ?? getIn(editor.draft, KUBERNETES_VERSION));
  const isKnown = !hasTemplate || !rendered.isChanged || rendered.isCurrent;
  return { offered, running, pinned, before, after, isKnown, error };
}

function KubernetesVersion({ tenant, editor }: FieldsProps) {
  const { offered, running, pinned, before, after: value, error } = useKubernetesVersions({ tenant, editor });
  const hasEnded = useEndOfLife();
  const isWithdrawn = useWithdrawn();

  const data = [...new Set([...offered, value ?? ''])].filter(Boolean).map((version) => {
    const blocker = version !== running && isWithdrawn(version) ? 'withdrawn' : upgradeBlocker(running, version);
    const note = version === running ? 'current' : (blocker ?? (hasEnded(version) && 'end of life'));
    return { value: version, label: note ? `${version} (${note})` : version, disabled: blocker !== undefined };
  });

  const cluster = hostOf(tenant);
  const source = tenant.spec?.templateRef?.name
    ? 'The template sets the version.'
    : 'The vcluster.yaml sets the version. Change it under Configuration.';
  const disabledReason = pinned ? source : !cluster && 'The versions are known once it has a host.';
  const hasOther = data.some((option) => !option.disabled && option.value !== running);
  const offer = hasOther
    ? `The versions that connected cluster ${cluster} offers.`
    : `Connected cluster ${cluster} offers no newer version.`;

  const choose = (version: string | null) => {
    const isUnchanged = version === before;
    editor.set(KUBERNETES_VERSION, isUnchanged ? getIn(editor.original, KUBERNETES_VERSION) : version);
  };

  return (
    <Select
      label="Kubernetes version"
      description={disabledReason || (error ? sentence(error.message) : offer)}
      disabled={Boolean(disabledReason)}
      data={data}
      value={value ?? null}
      onChange={choose}
      error={editor.errorAt(KUBERNETES_VERSION)}
    />
  );
}

/** Says what saving the draft does to the Kubernetes version. It says nothing until the template is rendered. */
export function KubernetesChange({ tenant, editor }: FieldsProps) {
  const { running, before, after: to, isKnown } = useKubernetesVersions({ tenant, editor });
  const from = running ?? before;
  if (!isKnown) return null;

  if (from === to) {
    return <Notice tone="neutral">The Kubernetes version {from ? `stays ${from}` : 'is not chosen yet'}.</Notice>;
  }
  if (!running) return <Notice title={`Kubernetes ${to}`}>It has not run yet, and starts with this version.</Notice>;
  return (
    <Notice tone="warning" title={`Kubernetes ${from} → ${to}`}>
      {tenantState(tenant) === 'Sleeping' && 'The upgrade begins when the tenant cluster wakes. '}
      {runtimeOf(tenant) === 'helm'
        ? 'The control plane restarts, and is rolled back if it does not become ready. '
        : 'Requests keep succeeding, but watches, followed logs and terminals are disconnected once. If the new API server does not become ready, the old one keeps serving. '}
      A finished upgrade cannot be undone.
    </Notice>
  );
}

/** The fields that change the template of a tenant cluster or a space, and its version. */
export function TemplateVersion({ tenant, editor }: FieldsProps) {
  const { data: templates = [] } = useTemplates(tenant);
  const { name = '', version } = editor.draft.spec?.templateRef ?? {};
  const find = (wanted: string) => templates.find(({ metadata }) => metadata.name === wanted);

  const choose = (nextName: string, nextVersion: string | undefined) => {
    const template = find(nextName);
    if (!template) return;

    const { templateRef, parameters } = editor.original.spec ?? {};
    const isOriginal = nextName === templateRef?.name;
    const fallback = isOriginal ? templateRef?.version : versionsOf(template)[0];
    editor.set('spec.templateRef.name', nextName);
    editor.set('spec.templateRef.version', nextVersion ?? fallback);

    const typed = nextName === name ? editor.draft.spec?.parameters : undefined;
    const declared = parametersOf(template, nextVersion ?? fallback);
    editor.set('spec.parameters', carryOver(parameters ?? '', typed ?? '', declared) || undefined);
  };

  const template = find(name);
  const choices = template && versionsOf(template).length > 0 ? versionChoices(template) : [];
  const isOffered = !version || choices.some(({ items }) => items.some(({ value }) => value === version));
  const { status, reason } = findCondition(tenant, 'TemplateSynced') ?? {};

  return (
    <>
      <Group grow align="start">
        <Select
          label="Template"
          data={[...new Set([...templates.map(({ metadata }) => metadata.name), name])]}
          {...editor.text('spec.templateRef.name')}
          onChange={(next) => next && choose(next, undefined)}
        />
        <Select
          label="Template version"
          placeholder="Not versioned"
          disabled={choices.length === 0}
          data={isOffered ? choices : [version, ...choices]}
          value={version ?? null}
          error={editor.errorAt('spec.templateRef.version')}
          onChange={(next) => next && choose(name, next)}
        />
      </Group>
      {template && <NewerVersion template={template} version={version} onChoose={(next) => choose(name, next)} />}
      {status === 'False' && reason !== 'NewTemplateVersionAvailable' && (
        <Checkbox
          label="Apply the current content of the template"
          description="The template has changed since it was applied."
          {...editor.flag('spec.templateRef.syncOnce')}
        />
      )}
    </>
  );
}

function NewerVersion(props: { template: Template; version?: string; onChoose: (version: string) => void }) {
  const [latest] = versionsOf(props.template);
  if (!latest || latest === resolveVersion(props.template, props.version)) return null;
  const action = (
    <Button variant="default" onClick={() => props.onChoose(latest)}>
      Preview {latest}
    </Button>
  );
  return <Notice action={action}>A newer version of the template is available.</Notice>;
}
