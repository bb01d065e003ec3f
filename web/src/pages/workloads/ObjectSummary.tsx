import { Anchor, Code, Group, Stack, Text } from '@mantine/core';
import { Box, CircleCheck, Info, TriangleAlert } from 'lucide-react';
import { useList } from '@/api/live';
import { Age } from '@/components/Age';
import { Feed, FeedItem } from '@/components/Conditions';
import { NodesNotice } from '@/components/NodesNotice';
import { Card, Facts, type Fact } from '@/components/Page';
import { EmptyState, ErrorState, Loading, Notice } from '@/components/states';
import { plural } from '@/lib/format';
import { COMMON_KINDS, EVENTS, fieldEquals, PODS, resourceOf } from './kinds';
import { ObjectTable } from './ObjectTable';
import type { Subject } from './subject';
import { annotations, conditions, containers, facts, owners, plainMessage, podQuery } from './summary';
import { health } from './table';
import { at, count, pairs, text, timestamp } from './untrusted';
import { useDrawer } from './useDrawer';
import { useKinds } from './useKinds';
import classes from './workloads.module.css';

const MAX_EVENTS = 100;

/** The main properties of an object, and its pods, containers and conditions. */
export function ObjectSummary({ subject }: { subject: Subject }) {
  const { api, kind, namespace, object } = subject;
  const query = podQuery(kind.id, object);
  const found = containers(object);
  const reported = conditions(object);
  const all: Fact[] = [
    ...facts(kind.id, object),
    ['Created', <Age key="age" time={timestamp(object, 'metadata', 'creationTimestamp')} relative />],
    ['Owner', owners(object).length > 0 && <Owners subject={subject} />],
    ['Labels', tags(pairs(object, 'metadata', 'labels'))],
    ['Annotations', tags(annotations(object))],
  ];

  return (
    <Stack>
      {Boolean(at(object, 'metadata', 'deletionTimestamp')) && (
        <Notice tone="warning">This object is being deleted.</Notice>
      )}
      {(kind === PODS || kind.id === 'nodes' || query) && <NodesNotice tenant={subject.tenant} />}
      <Facts facts={all.filter(([, value]) => value)} />
      {query && (
        <Card title="Pods" flush>
          <ObjectTable api={api} kind={PODS} namespace={namespace} query={query} />
        </Card>
      )}
      {found.length > 0 && (
        <Card title="Containers" flush>
          <Feed>
            {found.map(({ name, image, init, state, restarts }) => (
              <FeedItem
                key={name}
                icon={Box}
                tone={health(state)}
                title={name}
                note={[init && 'Init', state, restarts > 0 && plural(restarts, 'restart')].filter(Boolean).join(' · ')}
              >
                {image}
              </FeedItem>
            ))}
          </Feed>
        </Card>
      )}
      {reported.length > 0 && (
        <Card title="Conditions" flush>
          <Feed>
            {reported.map(({ type, status, problem, reason, message, lastTransitionTime }, index) => (
              <FeedItem
                key={index}
                icon={problem ? TriangleAlert : CircleCheck}
                tone={problem ? 'warning' : 'success'}
                title={type}
                note={[status, reason].filter(Boolean).join(' · ')}
                time={lastTransitionTime}
              >
                {message}
              </FeedItem>
            ))}
          </Feed>
        </Card>
      )}
    </Stack>
  );
}

function tags(entries: [string, string][]) {
  if (entries.length === 0) return undefined;
  return (
    <Group gap={4}>
      {entries.map(([name, value], index) => (
        <Code key={index} className={classes.tag}>
          {value ? `${name}=${value}` : name}
        </Code>
      ))}
    </Group>
  );
}

function Owners({ subject: { api, namespace = '', object } }: { subject: Subject }) {
  const { open } = useDrawer();
  const kinds = [...COMMON_KINDS, ...useKinds(api).others];
  return owners(object).map(({ group, kind, name }, index) => {
    const known = kinds.find((other) => other.group === group && other.kind === kind);
    if (!known) return <Text key={index}>{`${kind} ${name}`}</Text>;
    const reference = { kindId: known.id, namespace: known.namespaced ? namespace : '', name };
    return (
      <Anchor key={index} component="button" display="block" ta="left" onClick={() => open(reference)}>
        {kind} {name}
      </Anchor>
    );
  });
}

function lastSeen(event: unknown): string {
  const fields = [['series', 'lastObservedTime'], ['lastTimestamp'], ['eventTime'], ['metadata', 'creationTimestamp']];
  return fields.map((path) => timestamp(event, ...path)).find(Boolean) ?? '';
}

/** The latest events about an object. */
export function ObjectEvents({ subject: { api, kind, namespace, name } }: { subject: Subject }) {
  // Events about a node do not have its UID.
  const fieldSelector = `${fieldEquals('involvedObject.kind', kind.kind)},${fieldEquals('involvedObject.name', name)}`;
  const { items, loading, error } = useList(resourceOf(EVENTS, api), { namespace, query: { fieldSelector } });

  if (loading) return <Loading />;
  if (error) return <ErrorState error={error} />;
  if (items.length === 0) return <EmptyState title="No recent events">Events are kept for one hour.</EmptyState>;

  const timed = items.map((event) => ({ event, time: lastSeen(event) }));
  const latest = timed.toSorted((a, b) => b.time.localeCompare(a.time)).slice(0, MAX_EVENTS);
  return (
    <Card flush>
      <Feed>
        {latest.map(({ event, time }, index) => (
          <FeedItem
            key={index}
            icon={text(event, 'type') === 'Warning' ? TriangleAlert : Info}
            tone={text(event, 'type') === 'Warning' ? 'warning' : 'neutral'}
            title={text(event, 'reason')}
            note={count(event, 'count') > 1 && `${count(event, 'count')} times`}
            time={time}
          >
            {plainMessage(text(event, 'message'))}
          </FeedItem>
        ))}
      </Feed>
    </Card>
  );
}
