import { Select, Text, TextInput } from '@mantine/core';
import { useList } from '@/api/live';
import { SPACES, TENANTS, type KubeObject, type Project } from '@/api/resources';
import { ObjectForm } from '@/components/editor/ObjectForm';
import { useEditor, type Editor } from '@/components/editor/useEditor';
import { ErrorState, Loading } from '@/components/states';
import { useGo, useSearchParams } from '@/lib/navigation';
import { isExternal, projectNamespace } from '@/lib/tenant';
import { isKubernetes } from '../clusters/cluster';
import { useProjectClusters } from '../create-tenant/catalog';
import { NameField } from '../nodes/fields';
import { ProjectDrawer } from '../projects/ProjectDrawer';
import {
  APP_INSTANCES,
  APPS,
  definitionOf,
  describeDestination,
  destinationOf,
  findApp,
  instancePath,
  withApp,
  type App,
  type AppInstance,
  type Destination,
} from './model';
import { About, VersionFields } from './parts';

/** Most options that a select renders at once. Typing finds the others. */
const MAX_OPTIONS = 200;

/** The drawer that installs an app. Render it while the URL has the parameter `install`, which can name the app. */
export function InstallDrawer({ target }: { target?: Destination }) {
  const [params, update] = useSearchParams();
  const close = () => update({ install: undefined });
  return (
    <ProjectDrawer
      title="Install an app"
      resource={APP_INSTANCES}
      initial={target?.project ?? params.project}
      onClose={close}
    >
      {(project) => <InstallForm project={project} appName={params.install} target={target} onCancel={close} />}
    </ProjectDrawer>
  );
}

interface InstallFormProps {
  project: Project;
  appName?: string;
  target?: Destination;
  onCancel: () => void;
}

function newInstance(project: string, target: Destination | undefined): AppInstance {
  const metadata = { name: '', namespace: projectNamespace(project) };
  const applies = target && (target.project ?? project) === project;
  return { metadata, spec: applies ? { destination: { [target.kind]: { name: target.name } } } : {} };
}

function InstallForm({ project, appName, target, onCancel }: InstallFormProps) {
  const go = useGo();
  const { items: apps, loading, error } = useList(APPS);
  const editor = useEditor(APP_INSTANCES, withApp(newInstance(project.metadata.name, target), findApp(apps, appName)));
  if (loading) return <Loading />;
  if (error) return <ErrorState error={error} />;

  const { templateRef, template } = editor.draft.spec ?? {};
  const app = findApp(apps, templateRef?.name);
  const about = app ? <About app={app} version={templateRef?.version} /> : <Text c="dimmed">Choose an app.</Text>;
  const isComplete = (templateRef ?? template) && editor.draft.spec?.destination;

  return (
    <ObjectForm
      editor={editor}
      views={{ About: about }}
      submitLabel="Install"
      incomplete={isComplete ? undefined : 'Choose an app and a destination.'}
      onCancel={onCancel}
      onSaved={(instance) => go(instancePath(instance), { replace: true })}
    >
      <Select
        label="App"
        required
        searchable
        limit={MAX_OPTIONS}
        nothingFoundMessage={apps.length > 0 ? 'No app matches.' : 'The catalog is empty.'}
        data={apps.map(({ metadata }) => metadata.name)}
        value={app?.metadata.name ?? null}
        error={editor.errorAt('spec.templateRef.name')}
        onChange={(name) => editor.setDraft(withApp(editor.draft, findApp(apps, name)))}
      />
      <NameField editor={editor} />
      <DestinationFields project={project} editor={editor} app={app} />
      {app && <VersionFields editor={editor} app={app} />}
    </ObjectForm>
  );
}

function DestinationFields({ project, editor, app }: { project: Project; editor: Editor<AppInstance>; app?: App }) {
  const namespace = projectNamespace(project.metadata.name);
  const tenants = useList(TENANTS, { namespace });
  const spaces = useList(SPACES, { namespace });
  const clusters = useProjectClusters(project).filter(isKubernetes);

  const named = (kind: Destination['kind'], objects: KubeObject[]) =>
    objects.flatMap(({ metadata }) => (metadata.deletionTimestamp ? [] : { kind, name: metadata.name }));
  const managed = tenants.items.filter((tenant) => !isExternal(tenant));
  const current = destinationOf(editor.draft);
  const all = [
    named('virtualCluster', managed),
    named('space', spaces.items),
    named('cluster', clusters),
    current ?? [],
  ].flat();
  const choices = new Map(all.map((destination) => [describeDestination(destination), destination]));

  const choose = (label: string | null) => {
    const chosen = choices.get(label ?? '');
    if (chosen) editor.set('spec.destination', { [chosen.kind]: { name: chosen.name } });
  };

  const defaultNamespace = app && definitionOf(app, editor.draft.spec?.templateRef?.version)?.defaultNamespace;
  return (
    <>
      <Select
        label="Destination"
        description="The app is installed with your permissions there."
        required
        searchable
        limit={MAX_OPTIONS}
        nothingFoundMessage="Nothing in this project matches."
        data={[...choices.keys()]}
        value={current ? describeDestination(current) : null}
        error={current && editor.errorAt(`spec.destination.${current.kind}.name`)}
        onChange={choose}
      />
      {current && current.kind !== 'space' && (
        <TextInput
          label="Namespace"
          description="It is created if it is missing."
          placeholder={defaultNamespace || 'default'}
          {...editor.text(`spec.destination.${current.kind}.namespace`)}
        />
      )}
    </>
  );
}
