import { useBlocker } from '@tanstack/react-router';
import { FolderKanban } from 'lucide-react';
import { useState } from 'react';
import { useList } from '@/api/live';
import { PROJECTS, type Project } from '@/api/resources';
import { LinkButton } from '@/components/AppLink';
import { Page } from '@/components/Page';
import { EmptyState, ErrorState, Loading, Notice } from '@/components/states';
import { isEqual } from '@/lib/json';
import { useSearchParams } from '@/lib/navigation';
import { useCatalog, useProjectChoice, type Catalog } from './catalog';
import classes from './create.module.css';
import { BLANK, type Draft } from './draft';
import { keepDeclared } from './parameters';
import { ParametersStep } from './ParametersStep';
import { ProgressStep } from './ProgressStep';
import { ReviewStep } from './ReviewStep';
import { Steps, type Step } from './Steps';
import { TemplateStep } from './TemplateStep';
import { parametersOf, versionsOf } from './versions';

/** Value of `template` in the URL for a tenant cluster without one. It is not a valid name. */
const NO_TEMPLATE = '-';

/** The URL has the step, the project, the template and its version. Parameters stay out of it. */
export default function CreateTenantPage() {
  const [{ step, project, name }] = useSearchParams();
  return (
    <Page title="Create a tenant cluster" breadcrumbs={[{ label: 'Tenant clusters', to: '/tenants' }]}>
      <div className={classes.wizard}>
        {step === 'progress' && project && name ? (
          <>
            <Steps current="progress" />
            <ProgressStep project={project} name={name} />
          </>
        ) : (
          <ProjectGate requested={project} />
        )}
      </div>
    </Page>
  );
}

function ProjectGate({ requested }: { requested: string | undefined }) {
  const list = useList(PROJECTS);
  const projects = list.items.filter(({ metadata }) => !metadata.deletionTimestamp);
  const { project, loading } = useProjectChoice(projects, requested);

  if (list.loading || loading) return <Loading />;
  if (list.error) return <ErrorState error={list.error} />;
  if (!project) {
    const action = (
      <LinkButton to="/projects" variant="default">
        Go to projects
      </LinkButton>
    );
    return (
      <EmptyState icon={FolderKanban} title="You have no project yet" action={action}>
        Every tenant cluster belongs to a project. Create one, or ask an administrator to add you to one.
      </EmptyState>
    );
  }

  return <Wizard projects={projects} project={project} />;
}

/** Returns the choice in the URL if the project allows it, and otherwise the project's default. */
function chooseTemplate({ templates, defaultTemplate, templateRequired, loading }: Catalog, requested?: string) {
  const find = (name?: string) => templates.find(({ metadata }) => metadata.name === name);
  const mayOmit = !templateRequired && !loading;
  if (requested === NO_TEMPLATE && mayOmit) return { hasChoice: true, isRequested: true };
  const template = find(requested) ?? find(defaultTemplate) ?? templates[0];
  return { template, hasChoice: Boolean(template) || mayOmit, isRequested: Boolean(find(requested)) };
}

function Wizard({ projects, project }: { projects: Project[]; project: Project }) {
  const [params, update] = useSearchParams();
  const [entered, setEntered] = useState(BLANK);
  const catalog = useCatalog(project);

  const { template, hasChoice, isRequested } = chooseTemplate(catalog, params.template);
  const latest = template && versionsOf(template)[0];
  const requestedVersion = isRequested ? params.version : undefined;
  const version = latest && (requestedVersion || latest);
  const parameters = template ? parametersOf(template, version) : [];
  const draft: Draft = {
    ...entered,
    project: project.metadata.name,
    template: template?.metadata.name,
    version,
    parameters: keepDeclared(entered.parameters, parameters),
  };

  useBlocker({
    shouldBlockFn: ({ current, next }) =>
      current.pathname !== next.pathname && !confirm('Discard this tenant cluster?'),
    disabled: isEqual(entered, BLANK),
  });

  // A link never leads past the first step with another project or template than the one that it names.
  const isSettled = isRequested && params.project === draft.project;
  const wanted = params.step === 'parameters' || params.step === 'review' ? params.step : 'template';
  const step: Step = isSettled ? wanted : 'template';

  const choice = { project: draft.project, template: draft.template ?? NO_TEMPLATE, version };
  const go = (next: Step) => update({ ...choice, step: next === 'template' ? undefined : next }, { push: true });
  const shared = {
    draft,
    parameters,
    onChange: (changes: Partial<Draft>) => setEntered((old) => ({ ...old, ...changes })),
  };

  if (wanted !== 'template' && catalog.loading) return <Loading />;

  const note = template ? `${template.spec?.displayName || draft.template} ${version ?? ''}` : 'None';
  return (
    <>
      <Steps current={step} notes={{ template: note }} onSelect={go} />
      {params.project && params.project !== draft.project && (
        <Notice tone="warning">The project {params.project} does not exist, or you are not a member of it.</Notice>
      )}
      {params.template && params.template !== NO_TEMPLATE && !isRequested && !catalog.loading && (
        <Notice tone="warning">
          The project {draft.project} does not allow the template {params.template}.
        </Notice>
      )}
      {step === 'template' && (
        <TemplateStep
          {...{ projects, catalog, draft, hasChoice }}
          onProject={(name) => {
            shared.onChange({ owner: undefined, placement: '', kubernetes: '' });
            update({ project: name, step: undefined });
          }}
          onChoose={(name = NO_TEMPLATE, next) => update({ ...choice, template: name, version: next, step: undefined })}
          onNext={() => go('parameters')}
        />
      )}
      {step === 'parameters' && (
        <ParametersStep {...shared} onBack={() => go('template')} onNext={() => go('review')} />
      )}
      {step === 'review' && (
        <ReviewStep
          {...shared}
          project={project}
          onBack={() => go('parameters')}
          onNext={() => update({ step: 'progress', name: draft.name, template: undefined, version: undefined })}
        />
      )}
    </>
  );
}
