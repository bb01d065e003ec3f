import { TextInput } from '@mantine/core';
import { Package, Pencil, Plus } from 'lucide-react';
import { useList } from '@/api/live';
import { objectKey } from '@/api/resources';
import { ActionButton, ActionMenuItem } from '@/components/actions';
import { FormDrawer } from '@/components/editor/ObjectForm';
import { useEditor } from '@/components/editor/useEditor';
import { EmptyState, Notice } from '@/components/states';
import { DataTable, type Column } from '@/components/table/DataTable';
import { excerpt } from '@/lib/format';
import { useSearchParams } from '@/lib/navigation';
import { versionsOf } from '../create-tenant/versions';
import { DeleteItem } from '../nodes/DeleteItem';
import { NameField } from '../nodes/fields';
import { InstallDrawer } from './InstallDrawer';
import { APPS, definitionOf, findApp, type App } from './model';

const NEW_APP: App = { metadata: { name: '' }, spec: {} };

const COLUMNS: Column<App>[] = [
  { id: 'name', header: 'Name', width: 180, value: ({ metadata }) => metadata.name },
  {
    id: 'displayName',
    header: 'Display name',
    width: 180,
    wideOnly: true,
    value: ({ spec }) => excerpt(spec?.displayName),
  },
  { id: 'version', header: 'Latest version', width: 120, value: (app) => versionsOf(app)[0] },
  {
    id: 'type',
    header: 'Type',
    width: 110,
    facet: true,
    value: (app) => (definitionOf(app)?.config?.chart ? 'Helm chart' : 'Manifests'),
  },
  { id: 'description', header: 'Description', value: ({ spec }) => excerpt(spec?.description) },
];

export function CatalogTab() {
  const [params, update] = useSearchParams();
  const list = useList(APPS);
  const edited = params.create ? NEW_APP : findApp(list.items, params.edit);

  const install = ({ metadata }: App) => update({ install: metadata.name }, { push: true });
  const menu = (app: App) => (
    <>
      <ActionMenuItem icon={Plus} onClick={() => install(app)}>
        Install
      </ActionMenuItem>
      <ActionMenuItem
        icon={Pencil}
        requires={{ verb: 'patch', resource: APPS, name: app.metadata.name }}
        onClick={() => update({ edit: app.metadata.name }, { push: true })}
      >
        Edit
      </ActionMenuItem>
      <DeleteItem
        resource={APPS}
        object={app}
        noun="app"
        consequence="This removes it from the catalog. It uninstalls nothing."
      />
    </>
  );

  const create = (
    <ActionButton
      icon={Plus}
      requires={{ verb: 'create', resource: APPS }}
      onClick={() => update({ create: 'true' }, { push: true })}
    >
      Add app
    </ActionButton>
  );

  return (
    <>
      <DataTable
        label="Apps"
        list={list}
        columns={COLUMNS}
        defaultSort="name"
        rowKey={objectKey}
        onRowClick={install}
        rowMenu={menu}
        toolbar={create}
        empty={
          <EmptyState icon={Package} title="The catalog is empty">
            An administrator can add a Helm chart or manifests, which every user can then install.
          </EmptyState>
        }
      />
      {params.install && <InstallDrawer />}
      {edited && (
        <AppDrawer
          key={edited.metadata.name}
          app={edited}
          onClose={() => update({ create: undefined, edit: undefined })}
        />
      )}
    </>
  );
}

function AppDrawer({ app, onClose }: { app: App; onClose: () => void }) {
  const editor = useEditor(APPS, app);
  const { versions, config } = editor.draft.spec ?? {};
  return (
    <FormDrawer title={editor.isNew ? 'Add an app' : `App ${app.metadata.name}`} editor={editor} onClose={onClose}>
      <NameField editor={editor} />
      <TextInput label="Display name" {...editor.text('spec.displayName')} />
      <TextInput label="Description" {...editor.text('spec.description')} />
      {!versions?.length && !config?.manifests && !config?.bash && (
        <>
          <TextInput
            label="Repository"
            description="An https, http or oci URL."
            {...editor.text('spec.config.chart.repoURL')}
          />
          <TextInput label="Chart" {...editor.text('spec.config.chart.name')} />
          <TextInput label="Chart version" placeholder="Latest" {...editor.text('spec.config.chart.version')} />
        </>
      )}
      <Notice tone="neutral">
        Edit values, manifests, scripts, parameters and versions in the YAML. Every user can read them.
      </Notice>
    </FormDrawer>
  );
}
