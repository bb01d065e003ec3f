import { Select, TextInput } from '@mantine/core';
import { SPACES, type Project, type Space } from '@/api/resources';
import { ObjectForm } from '@/components/editor/ObjectForm';
import { useEditor, type Editor } from '@/components/editor/useEditor';
import { ErrorState, Loading } from '@/components/states';
import { excerpt } from '@/lib/format';
import { useGo } from '@/lib/navigation';
import { projectNamespace } from '@/lib/tenant';
import { isKubernetes } from '../clusters/cluster';
import { useCatalog, useProjectClusters, type Catalog } from '../create-tenant/catalog';
import { ParameterFields } from '../create-tenant/ParameterFields';
import { parametersOf } from '../create-tenant/versions';
import { VersionSelect } from '../create-tenant/VersionSelect';
import { NameField } from '../nodes/fields';
import { ObjectsField } from '../tenant/fields';
import { tenantPath } from '../tenant/tenant';
import { withTemplate } from './space';

/** Value of the option for no template. It is not a valid name. */
const NO_TEMPLATE = '/';

/** The form for a new space in a project. */
export function CreateSpace({ project, onCancel }: { project: Project; onCancel: () => void }) {
  const go = useGo();
  const catalog = useCatalog(project, SPACES);
  const { templates, defaultTemplate, templateRequired } = catalog;
  const initial = templates.find(({ metadata }) => metadata.name === defaultTemplate) ?? templates[0];
  const metadata = { name: '', namespace: projectNamespace(project.metadata.name) };
  const editor = useEditor(SPACES, withTemplate({ metadata }, initial));

  if (catalog.loading) return <Loading />;
  if (catalog.error) return <ErrorState error={catalog.error} />;

  return (
    <ObjectForm
      editor={editor}
      incomplete={editor.draft.spec?.templateRef ? undefined : templateRequired}
      onCancel={onCancel}
      onSaved={(space) => go(tenantPath(space), { replace: true })}
    >
      <NameField editor={editor} />
      <TextInput label="Description" {...editor.text('spec.description')} />
      <ClusterField project={project} editor={editor} />
      <TemplateFields catalog={catalog} editor={editor} />
    </ObjectForm>
  );
}

function ClusterField({ project, editor }: { project: Project; editor: Editor<Space> }) {
  const hosts = useProjectClusters(project).filter((cluster) => isKubernetes(cluster) && !cluster.spec?.unusable);
  const bound = editor.text('spec.clusterRef.cluster');
  return (
    <Select
      label="Connected cluster"
      description="A space needs a Kubernetes cluster, and stays on it."
      placeholder="Choose automatically"
      nothingFoundMessage="The project allows no cluster that can host spaces."
      allowDeselect
      data={hosts.map(({ metadata }) => metadata.name)}
      {...bound}
      value={bound.value || null}
    />
  );
}

function TemplateFields({ catalog, editor }: { catalog: Catalog; editor: Editor<Space> }) {
  const { templates, templateRequired } = catalog;
  const { templateRef, parameters } = editor.draft.spec ?? {};
  const find = (name: unknown) => templates.find(({ metadata }) => metadata.name === name);
  const template = find(templateRef?.name);
  const none = { value: NO_TEMPLATE, label: 'No template', disabled: Boolean(templateRequired) };

  return (
    <>
      <Select
        label="Template"
        description={
          templates.length > 0 ? excerpt(template?.spec?.description) : "The project's policy allows no space template."
        }
        data={[...templates.map(({ metadata }) => metadata.name), none]}
        value={templateRef?.name ?? NO_TEMPLATE}
        error={editor.errorAt('spec.templateRef.name')}
        onChange={(name) => editor.setDraft(withTemplate(editor.draft, find(name)))}
      />
      {template && (
        <>
          <VersionSelect
            source={template}
            value={templateRef?.version}
            error={editor.errorAt('spec.templateRef.version')}
            onChange={(version) => editor.setDraft(withTemplate(editor.draft, template, version))}
          />
          <ParameterFields
            parameters={parametersOf(template, templateRef?.version)}
            value={parameters ?? ''}
            onChange={(text) => editor.set('spec.parameters', text || undefined)}
            errorAt={editor.errorAt}
          />
        </>
      )}
      {!templateRef && !templateRequired && <ObjectsField editor={editor} />}
    </>
  );
}
