import { Title } from '@mantine/core';
import { Fragment, useMemo } from 'react';
import { ApiError } from '@/api/client';
import { useList, useObject, type ObjectState } from '@/api/live';
import { PROJECTS, TEMPLATES, TENANTS, type Template } from '@/api/resources';
import { useCan } from '@/api/session';
import { ActionButton, MoreMenu } from '@/components/actions';
import { Age } from '@/components/Age';
import { AppLink } from '@/components/AppLink';
import { ObjectForm } from '@/components/editor/ObjectForm';
import { useEditor } from '@/components/editor/useEditor';
import { Owner } from '@/components/Owner';
import { Card, ObjectPage, Page, PageTabs, type Tab } from '@/components/Page';
import { useRouteParams } from '@/lib/navigation';
import { paths } from '@/lib/paths';
import { versionsOf } from '../create-tenant/versions';
import { EditGuard } from '../projects/EditGuard';
import { GeneralFields } from '../projects/GeneralFields';
import { allowsTemplate } from '../projects/policy';
import { TenantTable } from '../tenants/TenantTable';
import { RolloutBadge, TemplateMenuItems, useCreateFrom } from './actions';
import { DefinitionTab } from './DefinitionTab';
import { PaceFields, RolloutTab } from './RolloutTab';
import { useProjectTemplates } from './useTemplates';
import { tenantsOf } from './versioning';
import { VersionsTab } from './VersionsTab';

const BREADCRUMBS = [{ label: 'Templates', to: '/templates' }];
/** Most projects that the header names. */
const MAX_NAMED = 5;

/** Returns a template. A member who may not read it directly gets the copy that one of their projects offers. */
function useTemplate(name: string): ObjectState<Template> {
  // A denied request would be recorded in the audit log.
  const { allowed, loading, reason } = useCan({ verb: 'get', resource: TEMPLATES, name });
  const direct = useObject(TEMPLATES, name, { enabled: allowed });
  const isForbidden = !allowed && !loading;
  const offered = useProjectTemplates(isForbidden);
  if (allowed) return direct;

  const data = offered.items.find(({ metadata }) => metadata.name === name);
  const isMissing = !data && !loading && !offered.loading;
  return {
    data,
    loading: !data && !isMissing,
    stale: false,
    error: isMissing ? new ApiError(403, reason ?? '') : undefined,
  };
}

export default function TemplatePage() {
  const { name = '' } = useRouteParams();
  return (
    <ObjectPage state={useTemplate(name)} title={name} breadcrumbs={BREADCRUMBS}>
      {(template) => <Details key={template.metadata.uid ?? name} template={template} />}
    </ObjectPage>
  );
}

function Details({ template }: { template: Template }) {
  const { metadata, spec } = template;
  const { name } = metadata;
  const create = useCreateFrom(template);
  const filter = useMemo(() => ({ template: name }), [name]);
  const tenants = useList(TENANTS);
  const projects = useList(PROJECTS);

  const allowing = projects.items
    .filter((project) => allowsTemplate(project, name))
    .map((project) => project.metadata.name);
  const versions = versionsOf(template);

  const tabs: Tab[] = [
    { id: 'definition', label: 'Definition', content: <DefinitionTab template={template} /> },
    { id: 'versions', label: 'Versions', count: versions.length, content: <VersionsTab template={template} /> },
    {
      id: 'tenants',
      label: 'Tenant clusters',
      count: tenants.loading ? undefined : tenantsOf(name, tenants.items).length,
      content: <TenantTable filter={filter} />,
    },
  ];
  // The copy that a project offers has neither the status nor the settings.
  if (metadata.uid) {
    tabs.push(
      { id: 'rollout', label: 'Rollout', content: <RolloutTab template={template} /> },
      { id: 'settings', label: 'Settings', content: <Settings template={template} /> },
    );
  }

  return (
    <Page
      title={name}
      breadcrumbs={BREADCRUMBS}
      badge={<RolloutBadge template={template} />}
      description={[spec?.displayName, spec?.description].filter(Boolean).join(' · ')}
      actions={
        <>
          <ActionButton variant="default" {...create}>
            Create tenant cluster
          </ActionButton>
          <MoreMenu label={`Actions for ${name}`} bordered>
            <TemplateMenuItems template={template} onOwnPage />
          </MoreMenu>
        </>
      }
      facts={[
        ['Latest version', versions[0]],
        ['Allowed in', allowing.length > 0 && <ProjectLinks key="projects" names={allowing} />],
        ['Owner', <Owner key="owner" owner={spec?.owner} />],
        ['Created', <Age key="age" time={metadata.creationTimestamp} relative />],
      ]}
    >
      <PageTabs base={paths.template(name)} tabs={tabs} />
    </Page>
  );
}

function ProjectLinks({ names }: { names: string[] }) {
  return (
    <>
      {names.slice(0, MAX_NAMED).map((name, index) => (
        <Fragment key={name}>
          {index > 0 && ', '}
          <AppLink to={paths.project(name, 'allowed')}>{name}</AppLink>
        </Fragment>
      ))}
      {names.length > MAX_NAMED && ` and ${names.length - MAX_NAMED} more`}
    </>
  );
}

function Settings({ template }: { template: Template }) {
  const editor = useEditor(TEMPLATES, template);
  return (
    <Card>
      <ObjectForm editor={editor}>
        <EditGuard requires={editor.requires}>
          <GeneralFields editor={editor} />
          <Title order={3} mt={8}>
            Pace of rollouts
          </Title>
          <PaceFields editor={editor} />
        </EditGuard>
      </ObjectForm>
    </Card>
  );
}
