import { Group, Text } from '@mantine/core';
import { useQuery } from '@tanstack/react-query';
import { LayoutTemplate, Pencil, Server } from 'lucide-react';
import { CLUSTERS, PROJECTS, type Cluster, type Project, type Template } from '@/api/resources';
import { useCan } from '@/api/session';
import { ActionButton } from '@/components/actions';
import { AppLink } from '@/components/AppLink';
import { Badge } from '@/components/Badge';
import { FormDrawer } from '@/components/editor/ObjectForm';
import { useEditor } from '@/components/editor/useEditor';
import { Card } from '@/components/Page';
import { EmptyState, Notice } from '@/components/states';
import { DataTable, type Column } from '@/components/table/DataTable';
import { useSearchParams } from '@/lib/navigation';
import { paths, withSearch } from '@/lib/paths';
import { versionsOf } from '../create-tenant/versions';
import { policyName } from '../failover/policy';
import { PolicySelect } from '../failover/PolicySelect';
import { MaintenanceWindow } from '../versions/MaintenanceWindow';
import { changeField } from './actions';
import { allowedQuery } from './allowedQuery';
import { AllowedNodes, NodePolicyFields } from './NodePolicy';
import { ALL, allowedClusters, templatePolicy } from './policy';
import { PolicyFields } from './PolicyFields';

export function PolicyTab({ project }: { project: Project }) {
  const [params, update] = useSearchParams();
  const residency = project.spec?.residency?.regions?.join(', ');

  return (
    <>
      <Group gap={8}>
        <Text c="dimmed" flex={1}>
          {project.spec?.requireTemplate?.disabled
            ? 'Members can use these templates, or write their own vcluster.yaml.'
            : "Members must use one of these templates. Only the project's admins can write their own vcluster.yaml."}
        </Text>
        <ActionButton
          icon={Pencil}
          requires={changeField(project, 'allowedTemplates')}
          onClick={() => update({ edit: 'true' }, { push: true })}
        >
          Edit
        </ActionButton>
      </Group>
      <Templates project={project} />
      <Clusters project={project} />
      <PlacementNotice name={policyName(project)} />
      {residency && (
        <Notice tone="neutral">The project's stores, snapshots and control planes are bound to {residency}.</Notice>
      )}
      <AllowedNodes project={project} />
      <MaintenanceWindow
        resource={PROJECTS}
        object={project}
        without="Tenant clusters without a window of their own keep their release, unless it is withdrawn."
      />
      {params.edit && <EditPolicy project={project} onClose={() => update({ edit: undefined })} />}
    </>
  );
}

function PlacementNotice({ name }: { name: string | undefined }) {
  if (!name) return null;
  return (
    <Notice tone="neutral">
      The placement policy{' '}
      <AppLink to={withSearch('/failover/policies', { edit: name })} underline="always">
        {name}
      </AppLink>{' '}
      applies to the project's tenant clusters.
    </Notice>
  );
}

function Missing({ names, found }: { names: string[]; found?: { metadata: { name: string } }[] }) {
  const missing = names.filter((name) => name !== ALL && found?.every(({ metadata }) => metadata.name !== name));
  return missing.length > 0 && <Notice tone="warning">Allowed, but not found: {missing.join(', ')}.</Notice>;
}

function Templates({ project }: { project: Project }) {
  const { data, isPending, error } = useQuery(allowedQuery(project, 'templates'));
  const { allowed, preferred } = templatePolicy(project);
  const items = data && (data.virtualClusterTemplates ?? []);

  const columns: Column<Template>[] = [
    { id: 'name', header: 'Name', width: 190, value: ({ metadata }) => metadata.name },
    { id: 'latest', header: 'Latest version', width: 130, value: (template) => versionsOf(template)[0] },
    { id: 'description', header: 'Description', value: ({ spec }) => spec?.description },
    {
      id: 'default',
      header: 'Default',
      width: 100,
      cell: ({ metadata }) => metadata.name === preferred && <Badge tone="info">Default</Badge>,
    },
  ];

  return (
    <>
      <Missing names={allowed} found={items} />
      <Card
        title="Allowed templates"
        description={allowed.includes(ALL) && 'All, including those that are added later'}
        flush
      >
        <DataTable
          bare
          label="Allowed templates"
          urlPrefix="templates-"
          list={{ items: items ?? [], loading: isPending, error }}
          columns={columns}
          defaultSort="name"
          rowKey={({ metadata }) => metadata.name}
          rowLink={({ metadata }) => paths.template(metadata.name)}
          empty={
            <EmptyState icon={LayoutTemplate} title="No templates">
              An administrator can allow templates with Edit.
            </EmptyState>
          }
        />
      </Card>
    </>
  );
}

// The response is not watched, so it shows nothing that changes by itself, such as whether a cluster is online.
const CLUSTER_COLUMNS: Column<Cluster>[] = [
  { id: 'name', header: 'Name', width: 190, value: ({ metadata }) => metadata.name },
  { id: 'region', header: 'Region', width: 130, value: ({ spec }) => spec?.region },
  { id: 'versions', header: 'Kubernetes versions', value: ({ status }) => status?.kubernetesVersions?.join(', ') },
];

function Clusters({ project }: { project: Project }) {
  const { data, isPending, error } = useQuery(allowedQuery(project, 'clusters'));
  const mayOpen = useCan({ verb: 'list', resource: CLUSTERS }).allowed;

  const allowed = allowedClusters(project);
  const items = data && (data.clusters ?? []);

  return (
    <>
      <Missing names={allowed} found={items} />
      <Card
        title="Allowed connected clusters"
        description={allowed.includes(ALL) && 'All, including those that are added later'}
        flush
      >
        <DataTable
          bare
          label="Allowed connected clusters"
          urlPrefix="clusters-"
          list={{ items: items ?? [], loading: isPending, error }}
          columns={CLUSTER_COLUMNS}
          defaultSort="name"
          rowKey={({ metadata }) => metadata.name}
          rowLink={mayOpen ? ({ metadata }) => paths.cluster(metadata.name) : undefined}
          empty={
            <EmptyState icon={Server} title="No connected clusters">
              New tenant clusters have nowhere to run. An administrator can allow clusters with Edit.
            </EmptyState>
          }
        />
      </Card>
    </>
  );
}

function EditPolicy({ project, onClose }: { project: Project; onClose: () => void }) {
  const editor = useEditor(PROJECTS, project);
  return (
    <FormDrawer title={`Policy of ${project.metadata.name}`} editor={editor} onClose={onClose}>
      <PolicyFields editor={editor} />
      <PolicySelect
        editor={editor}
        description="Where the project's tenant clusters may run, and when they fail over."
      />
      <NodePolicyFields editor={editor} />
    </FormDrawer>
  );
}
