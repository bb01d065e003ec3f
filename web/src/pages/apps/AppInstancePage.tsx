import { Button, Stack } from '@mantine/core';
import { useList, useObject } from '@/api/live';
import { ActionButton, MoreMenu } from '@/components/actions';
import { Age } from '@/components/Age';
import { AppLink } from '@/components/AppLink';
import { CodeBlock } from '@/components/CodeBlock';
import { Conditions } from '@/components/Conditions';
import { ObjectForm } from '@/components/editor/ObjectForm';
import { useEditor, type Editor } from '@/components/editor/useEditor';
import { Owner } from '@/components/Owner';
import { Card, Facts, ObjectPage, Page, PageTabs, type Fact } from '@/components/Page';
import { Loading, Notice } from '@/components/states';
import { excerpt, sentence } from '@/lib/format';
import { useGo, useRouteParams } from '@/lib/navigation';
import { withSearch } from '@/lib/paths';
import { projectNamespace } from '@/lib/tenant';
import classes from '../tenant/tenant.module.css';
import { InstanceMenuItems, redeploy } from './actions';
import {
  APP_INSTANCES,
  APPS,
  changeBlocker,
  describeDestination,
  destinationOf,
  destinationPath,
  findApp,
  instanceAction,
  instancePath,
  newerVersion,
  phaseOf,
  withVersion,
  type App,
  type AppInstance,
} from './model';
import { About, InstalledVersion, InstanceStatus, PHASE_STYLES, VersionFields } from './parts';

interface Props {
  instance: AppInstance;
  /** Unset if the definition is inline, or the app has left the catalog. */
  app?: App;
}

export default function AppInstancePage() {
  const { project = '', name = '' } = useRouteParams();
  const go = useGo();
  const state = useObject(APP_INSTANCES, name, { namespace: projectNamespace(project) });
  const apps = useList(APPS);

  const app = findApp(apps.items, state.data?.spec?.templateRef?.name);
  const breadcrumbs = [
    { label: 'Apps', to: '/apps' },
    { label: project, to: withSearch('/apps', { project }) },
  ];

  return (
    <ObjectPage state={state} title={name} breadcrumbs={breadcrumbs}>
      {(instance) => (
        <Page
          key={instance.metadata.uid}
          title={name}
          breadcrumbs={breadcrumbs}
          badge={<InstanceStatus instance={instance} />}
          description={excerpt([instance.spec?.displayName, instance.spec?.description].filter(Boolean).join(' · '))}
          facts={headerFacts({ instance, app })}
          actions={
            <MoreMenu label="More actions" bordered>
              <InstanceMenuItems instance={instance} onDeleted={() => go('/apps')} />
            </MoreMenu>
          }
        >
          <PageTabs
            base={instancePath(instance)}
            tabs={[
              { id: 'overview', label: 'Overview', content: <Overview instance={instance} app={app} /> },
              {
                id: 'upgrade',
                label: 'Upgrade',
                content: apps.loading ? <Loading /> : <Upgrade instance={instance} app={app} />,
              },
            ]}
          />
        </Page>
      )}
    </ObjectPage>
  );
}

function headerFacts({ instance, app }: Props): Fact[] {
  const destination = destinationOf(instance);
  return [
    ['App', <InstalledVersion key="app" instance={instance} app={app} />],
    [
      'Destination',
      destination && <AppLink to={destinationPath(destination)}>{describeDestination(destination)}</AppLink>,
    ],
    ['Owner', <Owner key="owner" owner={instance.spec?.owner} />],
    ['Created', <Age key="created" time={instance.metadata.creationTimestamp} relative />],
  ];
}

function Overview({ instance, app }: Props) {
  const { spec, status } = instance;
  const phase = phaseOf(instance);

  const retry = (
    <ActionButton
      variant="default"
      flex="none"
      requires={instanceAction('patch', instance)}
      onClick={() => redeploy(instance)}
    >
      Retry
    </ActionButton>
  );
  const facts: Fact[] = [
    ['Name', status?.releaseName],
    ['Namespace', status?.releaseNamespace],
    ['Revision', status?.revision],
    ['Last attempt', <Age key="attempt" time={status?.lastDeployTime} relative />],
    ['Failed attempts', status?.deployAttempts ?? 0],
  ];

  return (
    <>
      {phase !== 'Ready' && status?.message && (
        <Notice {...PHASE_STYLES[phase]} action={phase === 'Failed' && retry}>
          {sentence(status.message)}
        </Notice>
      )}
      <div className={classes.columns}>
        <Stack>
          <Card title="Conditions" flush>
            <Conditions conditions={status?.conditions} />
          </Card>
          {status?.result?.log && (
            <Card title="Log">
              <CodeBlock label="End of the script's log" code={status.result.log} maxHeight={400} />
            </Card>
          )}
          {app && (
            <Card title="About">
              <About app={app} version={spec?.templateRef?.version} />
            </Card>
          )}
        </Stack>
        <Card title="Helm release">
          <Facts facts={facts} />
        </Card>
      </div>
    </>
  );
}

function Upgrade({ instance, app }: Props) {
  const go = useGo();
  const editor = useEditor(APP_INSTANCES, instance);

  const blocker = changeBlocker(instance);
  if (blocker) return <Notice tone="neutral">{blocker}</Notice>;

  const missing = !app && instance.spec?.templateRef?.name;
  return (
    <Card>
      <ObjectForm
        editor={editor}
        defaultView="Changes"
        submitLabel="Upgrade"
        onSaved={() => go(instancePath(instance))}
      >
        {app && <NewerVersion editor={editor} app={app} />}
        {missing ? (
          <Notice tone="warning">The app {missing} is not in the catalog.</Notice>
        ) : (
          <VersionFields editor={editor} app={app} />
        )}
      </ObjectForm>
    </Card>
  );
}

function NewerVersion({ editor: { draft, original, setDraft }, app }: { editor: Editor<AppInstance>; app: App }) {
  const newer = newerVersion(draft, app);
  if (!newer) return null;
  const action = (
    <Button variant="default" onClick={() => setDraft(withVersion(draft, original, app, newer))}>
      Select {newer}
    </Button>
  );
  return <Notice action={action}>A newer version is available.</Notice>;
}
