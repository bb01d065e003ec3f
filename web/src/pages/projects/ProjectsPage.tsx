import { Button, Text, TextInput } from '@mantine/core';
import { FolderKanban, History, Plus } from 'lucide-react';
import { useMemo } from 'react';
import { useList } from '@/api/live';
import { DELETED_PROJECTS, PROJECTS, TENANTS, type Project } from '@/api/resources';
import { useCan } from '@/api/session';
import { ActionButton } from '@/components/actions';
import { Age } from '@/components/Age';
import { Badge } from '@/components/Badge';
import { FormDrawer } from '@/components/editor/ObjectForm';
import { useEditor } from '@/components/editor/useEditor';
import { Owner } from '@/components/Owner';
import { Page } from '@/components/Page';
import { EmptyState } from '@/components/states';
import { DataTable, type Column } from '@/components/table/DataTable';
import { useGo, useSearchParams } from '@/lib/navigation';
import { paths } from '@/lib/paths';
import { projectOf } from '@/lib/tenant';
import { ProjectMenuItems } from './actions';
import { DeletedProjects } from './DeletedProjects';
import { GeneralFields } from './GeneralFields';
import { Invitations } from './Invitations';
import { countMembers } from './members';
import { ALL, toAllowedTemplates } from './policy';
import { PolicyFields } from './PolicyFields';
import { QuotaMeter } from './QuotaMeter';
import { useQuotaUsage, type QuotaUsage } from './quotaUsage';

interface Row {
  project: Project;
  tenants: number;
  /** The project limit that is closest to being reached. */
  fullest?: QuotaUsage;
}

const COLUMNS: Column<Row>[] = [
  {
    id: 'name',
    header: 'Name',
    width: 150,
    value: ({ project }) => project.metadata.name,
  },
  {
    id: 'description',
    header: 'Description',
    value: ({ project: { spec } }) => [spec?.displayName, spec?.description].filter(Boolean).join(' '),
    cell: ({ project: { metadata, spec } }) =>
      metadata.deletionTimestamp ? (
        <Badge tone="warning">Terminating</Badge>
      ) : (
        (spec?.displayName || spec?.description) && (
          <>
            {spec.displayName}
            <Text span c="dimmed" ml={spec.displayName ? 8 : 0}>
              {spec.description}
            </Text>
          </>
        )
      ),
  },
  {
    id: 'owner',
    header: 'Owner',
    width: 120,
    facet: true,
    wideOnly: true,
    value: ({ project: { spec } }) => spec?.owner?.user ?? spec?.owner?.team,
    cell: ({ project }) => <Owner owner={project.spec?.owner} />,
  },
  { id: 'tenants', header: 'Tenants', width: 80, align: 'right', unsearchable: true, value: (row) => row.tenants },
  {
    id: 'members',
    header: 'Members',
    wideOnly: true,
    width: 90,
    align: 'right',
    unsearchable: true,
    value: ({ project }) => countMembers(project),
  },
  {
    id: 'quota',
    header: 'Fullest quota',
    width: 240,
    unsearchable: true,
    value: ({ fullest }) => fullest?.fraction,
    cell: ({ fullest }) => fullest && <QuotaMeter usage={fullest} named />,
  },
  {
    id: 'age',
    header: 'Age',
    width: 64,
    wideOnly: true,
    unsearchable: true,
    value: ({ project }) => -Date.parse(project.metadata.creationTimestamp ?? ''),
    cell: ({ project }) => <Age time={project.metadata.creationTimestamp} />,
  },
];

function useRows() {
  const projects = useList(PROJECTS);
  const tenants = useList(TENANTS).items;
  const usage = useQuotaUsage().items;
  const items = useMemo(() => {
    const rows = new Map<string, Row>(
      projects.items.map((project) => [project.metadata.name, { project, tenants: 0 }]),
    );
    for (const tenant of tenants) {
      const row = rows.get(projectOf(tenant));
      if (row) row.tenants++;
    }
    for (const item of usage) {
      const row = rows.get(item.project);
      if (row && !item.owner && item.fraction > (row.fullest?.fraction ?? -1)) row.fullest = item;
    }
    return [...rows.values()];
  }, [projects.items, tenants, usage]);
  return { ...projects, items };
}

const CREATE = { verb: 'create', resource: PROJECTS };

export default function ProjectsPage() {
  const [params, update] = useSearchParams();
  const mayCreate = useCan(CREATE).allowed;
  const mayRestore = useCan({ verb: 'list', resource: DELETED_PROJECTS }).allowed;

  const actions = (
    <>
      {mayRestore && (
        <Button
          variant="default"
          leftSection={<History size={14} />}
          onClick={() => update({ deleted: 'true' }, { push: true })}
        >
          Recently deleted
        </Button>
      )}
      <ActionButton icon={Plus} requires={CREATE} onClick={() => update({ create: 'true' }, { push: true })}>
        Create project
      </ActionButton>
    </>
  );

  return (
    <Page
      title="Projects"
      description="A project groups tenant clusters, with their members, quotas and secrets."
      actions={actions}
    >
      <Invitations />
      <DataTable
        label="Projects"
        list={useRows()}
        columns={COLUMNS}
        defaultSort="name"
        rowKey={({ project }) => project.metadata.name}
        rowLink={({ project }) => paths.project(project.metadata.name)}
        rowMenu={({ project }) => <ProjectMenuItems project={project} />}
        empty={
          <EmptyState icon={FolderKanban} title="No projects yet">
            {mayCreate
              ? 'Create a project, and then add its members.'
              : 'Ask an administrator to add you to a project.'}
          </EmptyState>
        }
      />
      {params.deleted && <DeletedProjects onClose={() => update({ deleted: undefined })} />}
      {params.create && <CreateProject onClose={() => update({ create: undefined })} />}
    </Page>
  );
}

/** The same defaults as those of `hanse project create`. */
const NEW_PROJECT: Project = {
  metadata: { name: '' },
  spec: {
    allowedClusters: [{ name: ALL }],
    allowedTemplates: toAllowedTemplates([], { allowed: [ALL] }),
    requireTemplate: { disabled: true },
  },
};

function CreateProject({ onClose }: { onClose: () => void }) {
  const editor = useEditor(PROJECTS, NEW_PROJECT);
  const go = useGo();
  return (
    <FormDrawer
      title="Create a project"
      editor={editor}
      onClose={onClose}
      onSaved={({ metadata }) => go(paths.project(metadata.name, 'members'), { replace: true })}
    >
      <TextInput
        label="Name"
        description="Lower-case letters, digits and hyphens. It cannot be changed."
        required
        data-autofocus
        {...editor.text('metadata.name')}
      />
      <GeneralFields editor={editor} />
      <PolicyFields editor={editor} />
    </FormDrawer>
  );
}
