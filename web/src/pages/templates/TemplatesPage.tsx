import { Text, TextInput } from '@mantine/core';
import { LayoutTemplate, Plus } from 'lucide-react';
import { useMemo } from 'react';
import { useList } from '@/api/live';
import { TEMPLATES, TENANTS, type Template } from '@/api/resources';
import { useCan } from '@/api/session';
import { ActionButton } from '@/components/actions';
import { None } from '@/components/Age';
import { Badge } from '@/components/Badge';
import { FormDrawer } from '@/components/editor/ObjectForm';
import { useEditor } from '@/components/editor/useEditor';
import { Owner } from '@/components/Owner';
import { Page } from '@/components/Page';
import { EmptyState } from '@/components/states';
import { DataTable, type Column } from '@/components/table/DataTable';
import { useGo, useSearchParams } from '@/lib/navigation';
import { paths } from '@/lib/paths';
import { outdatedReason } from '@/lib/tenant';
import { versionsOf } from '../create-tenant/versions';
import { CREATE_TEMPLATE, RolloutBadge, TemplateMenuItems } from './actions';
import { ContentFields, useContentViews } from './ContentFields';
import { rolloutPhase } from './rollout';
import classes from './templates.module.css';
import { useTemplates } from './useTemplates';
import { contentAt, contentPath, indexOf, tenantsOf } from './versioning';

interface Row {
  template: Template;
  tenants: number;
  outdated: number;
}

const COLUMNS: Column<Row>[] = [
  { id: 'name', header: 'Name', width: 160, value: ({ template }) => template.metadata.name },
  {
    id: 'description',
    header: 'Description',
    value: ({ template: { spec } }) => [spec?.displayName, spec?.description].filter(Boolean).join(' '),
    cell: ({ template: { spec } }) =>
      (spec?.displayName || spec?.description) && (
        <>
          {spec.displayName}
          <Text span c="dimmed" ml={spec.displayName ? 8 : 0}>
            {spec.description}
          </Text>
        </>
      ),
  },
  { id: 'latest', header: 'Latest version', width: 116, value: ({ template }) => versionsOf(template)[0] },
  {
    id: 'tenants',
    header: 'Tenants',
    width: 140,
    unsearchable: true,
    value: (row) => row.tenants,
    cell: ({ tenants, outdated }) => (
      <>
        <Text span mr={8}>
          {tenants}
        </Text>
        {outdated > 0 && <Badge tone="warning">{outdated} outdated</Badge>}
      </>
    ),
  },
  {
    id: 'rollout',
    header: 'Rollout',
    width: 150,
    wideOnly: true,
    value: ({ template }) => rolloutPhase(template),
    cell: ({ template }) => (rolloutPhase(template) ? <RolloutBadge template={template} /> : <None />),
  },
  {
    id: 'owner',
    header: 'Owner',
    width: 120,
    wideOnly: true,
    value: ({ template: { spec } }) => spec?.owner?.user ?? spec?.owner?.team,
    cell: ({ template }) => <Owner owner={template.spec?.owner} />,
  },
];

export default function TemplatesPage() {
  const [params, update] = useSearchParams();
  const templates = useTemplates();
  const tenants = useList(TENANTS).items;
  const mayCreate = useCan(CREATE_TEMPLATE).allowed;
  const items = useMemo(
    () =>
      templates.items.map((template) => {
        const users = tenantsOf(template.metadata.name, tenants);
        return { template, tenants: users.length, outdated: users.filter(outdatedReason).length };
      }),
    [templates.items, tenants],
  );

  const create = (
    <ActionButton icon={Plus} requires={CREATE_TEMPLATE} onClick={() => update({ create: 'true' }, { push: true })}>
      Create template
    </ActionButton>
  );

  return (
    <Page
      title="Templates"
      description="A template is a reusable definition of tenant clusters, with parameters and versions."
      actions={create}
    >
      <DataTable
        label="Templates"
        list={{ ...templates, items }}
        columns={COLUMNS}
        defaultSort="name"
        rowKey={({ template }) => template.metadata.name}
        rowLink={({ template }) => paths.template(template.metadata.name)}
        rowMenu={({ template }) => <TemplateMenuItems template={template} />}
        empty={
          <EmptyState icon={LayoutTemplate} title="No templates yet">
            {mayCreate
              ? 'Create a template, and allow it in a project.'
              : 'Ask an administrator to allow a template in one of your projects.'}
          </EmptyState>
        }
      />
      {params.create && !(params.copy && templates.loading) && (
        <CreateTemplate
          source={templates.items.find(({ metadata }) => metadata.name === params.copy)}
          onClose={() => update({ create: undefined, copy: undefined, section: undefined })}
        />
      )}
    </Page>
  );
}

/** Creates a template with one version, which is empty or has the content of the latest version of `source`. */
function CreateTemplate({ source, onClose }: { source?: Template; onClose: () => void }) {
  const content = source && contentAt(source, indexOf(source, undefined));
  const editor = useEditor(TEMPLATES, {
    metadata: { name: '' },
    spec: { description: source?.spec?.description, versions: [{ ...content, version: '1.0.0' }] },
  });
  const go = useGo();
  const index = indexOf(editor.draft, undefined);

  return (
    <FormDrawer
      title={source ? `Duplicate ${source.metadata.name}` : 'Create a template'}
      editor={editor}
      {...useContentViews(editor, index)}
      onClose={onClose}
      onSaved={({ metadata }) => go(paths.template(metadata.name), { replace: true })}
    >
      <div className={classes.fields}>
        <TextInput label="Name" required data-autofocus {...editor.text('metadata.name')} />
        <TextInput label="Display name" {...editor.text('spec.displayName')} />
        <TextInput label="Description" {...editor.text('spec.description')} />
        {index >= 0 && <TextInput label="First version" required {...editor.text(`${contentPath(index)}.version`)} />}
      </div>
      <ContentFields editor={editor} index={index} />
    </FormDrawer>
  );
}
