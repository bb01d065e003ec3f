import { ActionIcon, Group, Stack, Text, Title } from '@mantine/core';
import { useQuery } from '@tanstack/react-query';
import { Gauge, Pencil, RefreshCw, X } from 'lucide-react';
import { useMemo, useState } from 'react';
import { PROJECTS, type Project } from '@/api/resources';
import { ActionButton } from '@/components/actions';
import { Age } from '@/components/Age';
import { Badge } from '@/components/Badge';
import { FormDrawer } from '@/components/editor/ObjectForm';
import { useEditor, type Editor } from '@/components/editor/useEditor';
import { Owner } from '@/components/Owner';
import { Card } from '@/components/Page';
import { EmptyState, ErrorState, Loading } from '@/components/states';
import { DataTable, type Column } from '@/components/table/DataTable';
import { UsageBar } from '@/components/UsageBar';
import { cutOffSince, sentence } from '@/lib/format';
import { useSearchParams } from '@/lib/navigation';
import { gpuModels } from '../nodes/model';
import { changeField } from './actions';
import { AddKey } from './AddKey';
import { allowedQuery } from './allowedQuery';
import { AmountInput } from './AmountInput';
import { ALL, templatePolicy } from './policy';
import classes from './projects.module.css';
import { QuotaMeter } from './QuotaMeter';
import {
  ALL_GPUS_QUOTA,
  formatAmount,
  GPU_QUOTA,
  parseQuantity,
  QUOTA_LABELS,
  quotaCommands,
  quotaLabel,
  quotaStatus,
  sortedResources,
  unknownModelWarning,
  usageOf,
  type Amounts,
  type QuotaUsage,
} from './quotas';
import { useQuotaUsage } from './quotaUsage';

export function QuotasTab({ project }: { project: Project }) {
  const [params, update] = useSearchParams();
  const { projects, error, readAt, refetch } = useQuotaUsage();

  const counted = projects?.find(({ metadata }) => metadata.uid === project.metadata.uid);
  const { quotas } = project.spec ?? {};
  const hasDefault = project.status?.defaultGpuQuota !== undefined;
  const hasLimits = hasDefault || Object.keys({ ...quotas?.project, ...quotas?.user }).length > 0;
  const isCutOff = counted && quotaStatus(counted).allowances?.some(({ cutOffSince }) => cutOffSince);

  const edit = (
    <ActionButton
      icon={Pencil}
      requires={changeField(project, 'quotas')}
      onClick={() => update({ edit: 'true' }, { push: true })}
    >
      {hasLimits ? 'Edit quotas' : 'Set quotas'}
    </ActionButton>
  );

  let usage = <Loading />;
  if (error) usage = <ErrorState error={error} />;
  else if (counted) usage = <Usage project={counted} />;

  return (
    <>
      {hasLimits ? (
        <>
          <Group gap={8}>
            <Text c="dimmed" flex={1} miw={240}>
              Usage follows changes to tenant clusters. What runs inside them{' '}
              {readAt ? (
                <>
                  was counted <Age time={readAt} relative />
                </>
              ) : (
                'is being counted'
              )}
              {isCutOff && ', except in regions that are cut off'}.
            </Text>
            <ActionButton variant="default" icon={RefreshCw} onClick={refetch}>
              Refresh
            </ActionButton>
            {edit}
          </Group>
          {usage}
        </>
      ) : (
        <Card>
          <EmptyState icon={Gauge} title="No quotas" action={edit}>
            An administrator can limit the number of tenant clusters, and the CPUs, memory and GPUs that they use.
          </EmptyState>
        </Card>
      )}
      {params.edit && <EditQuotas project={project} onClose={() => update({ edit: undefined })} />}
    </>
  );
}

const ownerName = ({ owner }: QuotaUsage) => owner?.user ?? owner?.team;

const OWNER_COLUMNS: Column<QuotaUsage>[] = [
  { id: 'owner', header: 'Owner', value: ownerName, cell: ({ owner }) => <Owner owner={owner} /> },
  { id: 'limit', header: 'Limit', value: (usage) => usage.label },
  {
    id: 'usage',
    header: 'Usage',
    essential: true,
    value: (usage) => usage.fraction,
    cell: (usage) => <QuotaMeter usage={usage} />,
  },
];

type Allowance = NonNullable<ReturnType<typeof quotaStatus>['allowances']>[number];

const ALLOWANCE_COLUMNS: Column<Allowance>[] = [
  { id: 'region', header: 'Region', value: ({ region }) => region },
  { id: 'scope', header: 'Scope', value: ({ scope }) => scope },
  { id: 'limit', header: 'Limit', value: ({ resource = '' }) => quotaLabel(resource) },
  {
    id: 'used',
    header: 'Used',
    essential: true,
    value: ({ resource = '', used = '0', amount = '0' }) =>
      `${formatAmount(resource, used)} of ${formatAmount(resource, amount)}`,
  },
  {
    id: 'status',
    header: 'Status',
    width: 280,
    value: ({ cutOffSince: time }) => (time ? sentence(cutOffSince(time)) : 'Connected'),
  },
];

function Usage({ project }: { project: Project }) {
  const usage = useMemo(() => usageOf(project), [project]);
  const owners = useMemo(() => usage.filter(({ owner }) => owner), [usage]);
  const total = usage.filter(({ owner }) => !owner);
  const status = quotaStatus(project);
  const perOwner = sortedResources(status.user?.limit).map(
    (name) => `${quotaLabel(name)}: at most ${formatAmount(name, status.user?.limit?.[name] ?? '')}`,
  );

  return (
    <>
      {total.length > 0 && (
        <Card title="Whole project">
          <div className={classes.usageBars}>
            {total.map((item) => (
              <Meter key={item.resource} usage={item} clusters={status.project?.clusters} />
            ))}
          </div>
        </Card>
      )}
      {perOwner.length > 0 && (
        <Card title="Each owner" description={perOwner.join(' · ')} flush>
          <DataTable
            bare
            label="Usage by owner"
            list={{ items: owners }}
            columns={OWNER_COLUMNS}
            defaultSort="-usage"
            rowKey={({ owner, resource }) => JSON.stringify([owner, resource])}
            empty={<EmptyState title="Nobody owns a tenant cluster here yet" />}
          />
        </Card>
      )}
      {status.allowances && (
        <Card title="Allowances" description="What each region can use while it is cut off" flush>
          <DataTable
            bare
            label="Allowances"
            list={{ items: status.allowances }}
            columns={ALLOWANCE_COLUMNS}
            defaultSort="region"
            rowKey={(row) => JSON.stringify(row)}
            empty={<EmptyState title="No allowances" />}
          />
        </Card>
      )}
    </>
  );
}

function Meter({ usage, clusters = {} }: { usage: QuotaUsage; clusters?: Record<string, { used?: Amounts }> }) {
  const { resource, label, used, limit, fraction } = usage;
  const shares: string[] = [];
  for (const [name, cluster] of Object.entries(clusters)) {
    const amount = cluster.used?.[resource] ?? '0';
    if (parseQuantity(amount) > 0) shares.push(`${formatAmount(resource, amount)} on ${name}`);
  }

  const countsMachines = resource.startsWith(GPU_QUOTA) || resource.startsWith('nodeclaims');
  const elsewhere = countsMachines ? 'Across all regions' : 'Not placed yet';

  return (
    <Stack gap={6} role="group" aria-label={label}>
      <Group justify="space-between" gap={8} wrap="nowrap" h={20}>
        <Text fw={500} truncate title={resource}>
          {label}
        </Text>
        {fraction >= 1 && (
          <Badge tone="danger">{parseQuantity(used) > parseQuantity(limit) ? 'Exceeded' : 'Full'}</Badge>
        )}
      </Group>
      <Text c="dimmed" className={classes.amount}>
        <Text span size="xl" fw={600} c="var(--text)">
          {formatAmount(resource, used)}
        </Text>{' '}
        of {formatAmount(resource, limit)}
      </Text>
      <UsageBar ratio={fraction} label={label} />
      <Text size="xs" c="dimmed">
        {shares.join(' · ') || (parseQuantity(used) > 0 ? elsewhere : 'Not in use')}
        {usage.setAside && ` · ${formatAmount(resource, usage.setAside)} set aside for cut-off regions`}
      </Text>
    </Stack>
  );
}

function EditQuotas({ project, onClose }: { project: Project; onClose: () => void }) {
  const editor = useEditor(PROJECTS, project);
  const { name } = project.metadata;
  const allowed = useQuery(allowedQuery(project, 'nodetypes')).data;

  const models = gpuModels(allowed?.nodeTypes);
  const nodeLimits = [...models.map((model) => GPU_QUOTA + model), ALL_GPUS_QUOTA, 'nodeclaims'];
  const defaultGpus = project.status?.defaultGpuQuota;

  return (
    <FormDrawer
      title={`Quotas of ${name}`}
      editor={{ ...editor, requires: changeField(project, 'quotas') }}
      cli={quotaCommands(name, editor.original.spec?.quotas, editor.draft.spec?.quotas)}
      onClose={onClose}
    >
      <Limits editor={editor} scope="project" title="Whole project" extra={nodeLimits} models={allowed && models} />
      <Limits editor={editor} scope="user" title="Each owner" />
      <Text c="dimmed" size="xs">
        A limit below the current usage deletes nothing. A limit such as gpu.hanse.dev/h100 counts the GPUs of that
        model in the project's nodes, in all regions.
        {defaultGpus !== undefined && ` Without any limit on GPUs, ${ALL_GPUS_QUOTA} is ${defaultGpus}.`}
      </Text>
    </FormDrawer>
  );
}

interface LimitsProps {
  editor: Editor<Project>;
  scope: 'project' | 'user';
  title: string;
  /** Limits to suggest that only this scope accepts. */
  extra?: string[];
  /** The GPU models that the project may use, once they are known. */
  models?: string[];
}

function Limits({ editor, scope, title, extra = [], models }: LimitsProps) {
  const [added, setAdded] = useState<string>();
  const limits = editor.draft.spec?.quotas?.[scope] ?? {};
  const set = (name: string, value: string | undefined) => editor.set(['spec', 'quotas', scope, name], value);

  const templates = templatePolicy(editor.original).allowed.filter((name) => name !== ALL);
  const suggestions = [
    ...QUOTA_LABELS.keys(),
    ...extra,
    ...templates.map((name) => `virtualclusterinstances.template=${name}`),
  ];

  return (
    <Stack gap={8} mb={12} role="group" aria-label={title}>
      <Title order={3}>{title}</Title>
      {Object.entries(limits).map(([name, limit]) => {
        const label = quotaLabel(name);
        const error = editor.errorAt(`spec.quotas.${scope}[${name}]`);
        return (
          <AmountInput
            key={name}
            resource={name}
            aria-label={label}
            autoFocus={name === added}
            value={String(limit ?? '')}
            error={error}
            description={models && unknownModelWarning(name, models)}
            descriptionProps={{ c: 'var(--warning)' }}
            onChange={(amount) => set(name, amount.trim())}
            inputContainer={(input) => (
              <div className={classes.pair}>
                <div>
                  <Text truncate>{label}</Text>
                  <Text size="xs" c="dimmed" truncate>
                    {label !== name && name}
                  </Text>
                </div>
                {input}
                <ActionIcon size={32} aria-label={`Remove ${label}`} onClick={() => set(name, undefined)}>
                  <X size={14} />
                </ActionIcon>
              </div>
            )}
          />
        );
      })}
      <AddKey
        label="Resource to limit"
        placeholder="Resource, such as requests.cpu"
        action="Add limit"
        suggestions={suggestions}
        existing={Object.keys(limits)}
        onAdd={(name) => {
          set(name, '');
          setAdded(name);
        }}
      />
    </Stack>
  );
}
