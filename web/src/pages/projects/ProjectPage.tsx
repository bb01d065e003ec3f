import { Group, Switch, Text } from '@mantine/core';
import { Lock } from 'lucide-react';
import { lazy } from 'react';
import { useList, useObject } from '@/api/live';
import { PROJECTS, type Project } from '@/api/resources';
import { useCan } from '@/api/session';
import { ActionButton } from '@/components/actions';
import { Age } from '@/components/Age';
import { Badge } from '@/components/Badge';
import { ObjectForm } from '@/components/editor/ObjectForm';
import { useEditor } from '@/components/editor/useEditor';
import { Owner } from '@/components/Owner';
import { Card, ObjectPage, Page, PageTabs } from '@/components/Page';
import { useRouteParams } from '@/lib/navigation';
import { paths } from '@/lib/paths';
import { projectNamespace } from '@/lib/tenant';
import { useCreateTenant, useDeleteProject } from './actions';
import { EditGuard } from './EditGuard';
import { GeneralFields } from './GeneralFields';
import { countMembers } from './members';
import { MembersTab } from './MembersTab';
import { allowedClusters, NON_DELETABLE, summarize, templatePolicy } from './policy';
import { PolicyTab } from './PolicyTab';
import { QuotasTab } from './QuotasTab';
import { SecretsTab } from './SecretsTab';
import { TenantsTab } from './TenantsTab';

const IntegrationsTab = lazy(async () => ({
  default: (await import('./integrations/IntegrationsTab')).IntegrationsTab,
}));

const LoadTab = lazy(async () => ({ default: (await import('../load/LoadTab')).LoadTab }));
const AuditLog = lazy(async () => ({ default: (await import('../audit/AuditPage')).AuditLog }));

const BREADCRUMBS = [{ label: 'Projects', to: '/projects' }];

export default function ProjectPage() {
  const { name = '' } = useRouteParams();
  const state = useObject(PROJECTS, name);
  // A member may watch the list of their projects, but not one of them by name.
  const listed = useList(PROJECTS, { enabled: state.unwatched === true }).items;
  const data = listed.find(({ metadata }) => metadata.name === name) ?? state.data;
  return (
    <ObjectPage state={{ ...state, data }} title={name} breadcrumbs={BREADCRUMBS}>
      {(project) => <Details key={project.metadata.uid} project={project} />}
    </ObjectPage>
  );
}

function Details({ project }: { project: Project }) {
  const { metadata, spec } = project;
  const { tab } = useRouteParams();
  const mayAudit = useCan({ verb: 'get', resource: PROJECTS, name: metadata.name, subresource: 'auditevents' });

  const badge = metadata.deletionTimestamp ? (
    <Badge tone="warning">Terminating</Badge>
  ) : (
    metadata.annotations?.[NON_DELETABLE] === 'true' && <Badge icon={Lock}>Protected</Badge>
  );

  return (
    <Page
      title={metadata.name}
      breadcrumbs={BREADCRUMBS}
      badge={badge}
      description={[spec?.displayName, spec?.description].filter(Boolean).join(' · ')}
      actions={
        <ActionButton {...useCreateTenant(project)} variant={tab ? 'default' : undefined}>
          Create tenant cluster
        </ActionButton>
      }
      facts={[
        ['Owner', <Owner key="owner" owner={spec?.owner} />],
        ['Templates', summarize(templatePolicy(project).allowed)],
        ['Connected clusters', summarize(allowedClusters(project))],
        ['Namespace', projectNamespace(metadata.name)],
        ['Created', <Age key="age" time={metadata.creationTimestamp} relative />],
      ]}
    >
      <PageTabs
        base={paths.project(metadata.name)}
        tabs={[
          { id: 'tenants', label: 'Tenant clusters', content: <TenantsTab project={metadata.name} /> },
          {
            id: 'members',
            label: 'Members',
            count: countMembers(project),
            content: <MembersTab project={project} />,
          },
          { id: 'load', label: 'Load', content: <LoadTab project={metadata.name} /> },
          { id: 'quotas', label: 'Quotas', content: <QuotasTab project={project} /> },
          { id: 'allowed', label: 'Policy', content: <PolicyTab project={project} /> },
          { id: 'secrets', label: 'Secrets', content: <SecretsTab project={project} /> },
          { id: 'integrations', label: 'Integrations', content: <IntegrationsTab project={project} /> },
          ...(mayAudit.allowed
            ? [{ id: 'audit', label: 'Audit log', content: <AuditLog project={metadata.name} /> }]
            : []),
          { id: 'settings', label: 'Settings', content: <Settings project={project} /> },
        ]}
      />
    </Page>
  );
}

function Settings({ project }: { project: Project }) {
  const editor = useEditor(PROJECTS, project);
  const protection = ['metadata', 'annotations', NON_DELETABLE];

  return (
    <>
      <Card>
        <ObjectForm editor={editor}>
          <EditGuard requires={editor.requires}>
            <GeneralFields editor={editor} />
            <Switch
              mt={8}
              label="Protect from deletion"
              description="Nobody can delete the project until this is turned off."
              checked={editor.text(protection).value === 'true'}
              error={editor.errorAt(protection)}
              onChange={({ currentTarget }) => editor.set(protection, currentTarget.checked ? 'true' : undefined)}
            />
          </EditGuard>
        </ObjectForm>
      </Card>
      <Card>
        <Group justify="space-between">
          <Text c="dimmed">Deleting the project also deletes its tenant clusters and secrets.</Text>
          <ActionButton {...useDeleteProject(project)} variant="default">
            Delete project
          </ActionButton>
        </Group>
      </Card>
    </>
  );
}
