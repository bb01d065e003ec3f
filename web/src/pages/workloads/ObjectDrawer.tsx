import { Checkbox, Drawer, Stack, Switch, Tabs, Text } from '@mantine/core';
import { useMemo, useState, type ReactNode } from 'react';
import { ApiError } from '@/api/client';
import { useObject } from '@/api/live';
import { apiPath, type Tenant } from '@/api/resources';
import { CodeBlock, CopyIcon } from '@/components/CodeBlock';
import { YamlEditor } from '@/components/editor/YamlEditor';
import { ErrorState, Loading, Notice } from '@/components/states';
import { useSearchParams } from '@/lib/navigation';
import { ContainerSelect, useContainer } from './ContainerSelect';
import { EditDrawer } from './EditDrawer';
import { EVENTS, parseReference, PODS, resourceOf } from './kinds';
import { LogViewer, useLogOptions } from './logs/LogViewer';
import { ObjectActions } from './ObjectActions';
import { ObjectEvents, ObjectSummary } from './ObjectSummary';
import { kubectl, type Subject } from './subject';
import { objectYaml } from './summary';
import { PodTerminal } from './terminal/PodTerminal';
import { useDrawer } from './useDrawer';
import type { Kinds } from './useKinds';
import classes from './workloads.module.css';

interface Props {
  tenant: Tenant;
  api: string;
  kinds: Kinds;
  /** The object, as `formatReference` writes it. */
  reference: string;
}

/** The details of one object of a tenant cluster. */
export function ObjectDrawer({ tenant, api, kinds, reference }: Props) {
  const { close } = useDrawer();
  const [params] = useSearchParams();

  const parsed = parseReference(reference);
  const kind = parsed && kinds.find(parsed.kindId);
  const isValid = parsed && kind && kind.namespaced === (parsed.namespace !== '');
  const named = isValid && {
    tenant,
    api,
    kind,
    resource: resourceOf(kind, api),
    namespace: parsed.namespace || undefined,
    name: parsed.name,
  };
  if (named && params.view === 'edit') return <EditDrawer {...named} />;

  const title = (
    <>
      <Text span display="block" size="xs" c="dimmed" fw={400}>
        {kind?.kind ?? 'Object'}
        {parsed?.namespace && ` in ${parsed.namespace}`}
      </Text>{' '}
      {parsed?.name}
    </>
  );

  let body: ReactNode;
  if (named) body = <LiveObject {...named} />;
  else if (kinds.loading) body = <Loading />;
  else body = <ErrorState error={new ApiError(404, 'This is not a valid name of an object in this tenant cluster.')} />;

  return (
    <Drawer
      opened
      onClose={close}
      title={title}
      size="min(1000px, 86vw)"
      closeOnClickOutside={params.view !== 'terminal'}
      classNames={{ content: classes.drawer, body: classes.drawerBody }}
    >
      {body}
    </Drawer>
  );
}

function LiveObject(props: Omit<Subject, 'object'>) {
  const { kind, resource, namespace, name } = props;
  const [params, update] = useSearchParams();
  const { data, error, stale } = useObject(resource, name, { namespace });

  // The last state of a deleted pod stays, so that the output of its log and its shell does too.
  const [last, setLast] = useState(data);
  if (data && data !== last) setLast(data);
  const object = data ?? (error?.code === 404 ? last : undefined);
  if (!object) return error ? <ErrorState error={error} /> : <Loading />;

  const subject = { ...props, object };
  const views = ['Overview'];
  if (kind === PODS) views.push('Logs', 'Terminal');
  views.push('YAML');
  if (kind !== EVENTS) views.push('Events');
  const view = views.map((label) => label.toLowerCase()).find((id) => id === params.view) ?? 'overview';

  return (
    <Tabs
      value={view}
      onChange={(next) => update({ view: next ?? '' })}
      keepMountedMode="display-none"
      className={classes.views}
    >
      <div className={classes.viewBar}>
        <Tabs.List>
          {views.map((label) => (
            <Tabs.Tab key={label} value={label.toLowerCase()}>
              {label}
            </Tabs.Tab>
          ))}
        </Tabs.List>
        {data && <ObjectActions subject={subject} />}
      </div>
      {!data && <Notice tone="warning">This object has been deleted. This was its last state.</Notice>}
      {stale && <Notice tone="warning">The tenant cluster does not respond, so this may be out of date.</Notice>}
      {view !== 'terminal' && (
        <Tabs.Panel key={view} value={view} className={classes.panel} tabIndex={0}>
          {view === 'overview' && <ObjectSummary subject={subject} />}
          {view === 'logs' && <PodLogs subject={subject} />}
          {view === 'yaml' && <ObjectYaml subject={subject} />}
          {view === 'events' && <ObjectEvents subject={subject} />}
        </Tabs.Panel>
      )}
      {/* The terminal stays mounted, so that a look at another view does not end the shell. */}
      {kind === PODS && (
        <Tabs.Panel value="terminal" className={classes.panel}>
          <PodTerminal subject={subject} />
        </Tabs.Panel>
      )}
    </Tabs>
  );
}

function PodLogs({ subject }: { subject: Subject }) {
  const { resource, namespace, name, object } = subject;
  const [params, update] = useSearchParams();
  const { tail, follow } = useLogOptions();
  const container = useContainer(object);

  const restarted = (container?.restarts ?? 0) > 0;
  const previous = restarted && params.previous === 'true';
  const words = ['logs', '-c', container?.name, '--tail', tail, follow && '--follow', previous && '--previous'];

  return (
    <Stack gap="xs" h="100%">
      <LogViewer
        // A container that starts, or starts again, has a new log.
        key={`${container?.started} ${container?.restarts}`}
        label="Pod log"
        path={apiPath(resource, { namespace, name, subresource: 'log' })}
        query={{ container: container?.name, timestamps: true, previous: previous || undefined }}
        fileName={`${name}.log`}
        height="100%"
      >
        <ContainerSelect pod={object} />
        {restarted && (
          <Checkbox
            size="xs"
            label="Previous run"
            checked={previous}
            onChange={() => update({ previous: previous ? '' : 'true' })}
          />
        )}
      </LogViewer>
      <CodeBlock label="CLI equivalent" code={kubectl(subject, words)} />
    </Stack>
  );
}

function ObjectYaml({ subject }: { subject: Subject }) {
  const [revealed, setRevealed] = useState(false);
  const isSecret = subject.kind.id === 'secrets';
  const yaml = useMemo(() => objectYaml(subject.object, isSecret && !revealed), [subject.object, isSecret, revealed]);
  return (
    <Stack gap="xs">
      {isSecret && (
        <Switch size="xs" label="Show the values" checked={revealed} onChange={() => setRevealed(!revealed)} />
      )}
      <div className={classes.yaml}>
        <YamlEditor label="YAML" value={yaml} unchecked maxHeight={`calc(100dvh - ${isSecret ? 220 : 190}px)`} />
        <CopyIcon text={yaml} label="YAML" />
      </div>
      <CodeBlock label="CLI equivalent" code={kubectl(subject, ['get', '-o', 'yaml'])} />
    </Stack>
  );
}
