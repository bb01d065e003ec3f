import { TextInput } from '@mantine/core';
import { useObject } from '@/api/live';
import { SPACES, type Space } from '@/api/resources';
import { TenantStatus } from '@/components/Badge';
import { ObjectForm } from '@/components/editor/ObjectForm';
import { useEditor } from '@/components/editor/useEditor';
import { Card, ObjectPage, Page, PageTabs, type Tab } from '@/components/Page';
import { excerpt } from '@/lib/format';
import { useRouteParams } from '@/lib/navigation';
import { paths, withSearch } from '@/lib/paths';
import { projectNamespace, projectOf } from '@/lib/tenant';
import { InstalledApps } from '../apps/InstalledApps';
import { AutomaticDeletion, DeletionProtection, ObjectsField } from '../tenant/fields';
import { HeaderActions, headerFacts, NotLive } from '../tenant/header';
import { OverviewTab } from '../tenant/OverviewTab';
import { SharingTab } from '../tenant/SharingTab';
import { SleepTab } from '../tenant/SleepTab';
import { TemplateParameters } from '../tenant/TemplateParameters';
import { TemplateVersion } from '../tenant/UpgradeTab';

export default function SpacePage() {
  const { project = '', name = '' } = useRouteParams();
  const state = useObject(SPACES, name, { namespace: projectNamespace(project), query: { extended: true } });
  const breadcrumbs = [
    { label: 'Spaces', to: '/spaces' },
    { label: project, to: withSearch('/spaces', { project }) },
  ];

  return (
    <ObjectPage state={state} title={name} breadcrumbs={breadcrumbs}>
      {(space) => (
        <Page
          key={space.metadata.uid}
          title={name}
          breadcrumbs={breadcrumbs}
          badge={<TenantStatus tenant={space} />}
          description={excerpt([space.spec?.displayName, space.spec?.description].filter(Boolean).join(' · '))}
          actions={<HeaderActions tenant={space} />}
          facts={headerFacts(space, [], ['Namespace', space.spec?.clusterRef?.namespace])}
        >
          {state.unwatched && <NotLive tenant={space} />}
          <PageTabs base={paths.space(project, name)} tabs={tabs(space)} />
        </Page>
      )}
    </ObjectPage>
  );
}

function tabs(space: Space): Tab[] {
  const target = { kind: 'space', project: projectOf(space), name: space.metadata.name } as const;
  return [
    { id: 'overview', label: 'Overview', content: <OverviewTab tenant={space} /> },
    { id: 'apps', label: 'Apps', content: <InstalledApps target={target} /> },
    { id: 'configuration', label: 'Configuration', content: <Configuration space={space} /> },
    { id: 'sleep', label: 'Sleep', content: <SleepTab tenant={space} /> },
    { id: 'sharing', label: 'Sharing', content: <SharingTab tenant={space} /> },
  ];
}

function Configuration({ space }: { space: Space }) {
  const editor = useEditor(SPACES, space);
  return (
    <Card>
      <ObjectForm editor={editor}>
        <TextInput label="Display name" {...editor.text('spec.displayName')} />
        <TextInput label="Description" {...editor.text('spec.description')} />
        {editor.draft.spec?.templateRef?.name ? (
          <>
            <TemplateVersion tenant={space} editor={editor} />
            <TemplateParameters tenant={space} editor={editor} />
          </>
        ) : (
          <ObjectsField editor={editor} />
        )}
        <AutomaticDeletion tenant={space} editor={editor} />
        <DeletionProtection editor={editor} />
      </ObjectForm>
    </Card>
  );
}
