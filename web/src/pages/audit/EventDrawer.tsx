import { Drawer, Group, Stack, Text } from '@mantine/core';
import { useQuery } from '@tanstack/react-query';
import { ApiError, request } from '@/api/client';
import { apiPath, AUDIT_EVENTS } from '@/api/resources';
import { Age } from '@/components/Age';
import { LinkButton } from '@/components/AppLink';
import { Badge } from '@/components/Badge';
import { CodeBlock } from '@/components/CodeBlock';
import { Facts, type Fact } from '@/components/Page';
import { ErrorState, Loading, Notice } from '@/components/states';
import { paths, withSearch } from '@/lib/paths';
import { toYaml } from '@/lib/yaml';
import {
  annotation,
  changesOf,
  changeText,
  formatTime,
  objectOf,
  objectPage,
  projectOf,
  resourceOf,
  RESULT_TONES,
  resultOf,
  sentenceText,
  userOf,
  type AuditEvent,
} from './event';
import type { EventList } from './search';

export function ResultBadge({ event }: { event: AuditEvent }) {
  const result = resultOf(event);
  const hint = result === 'Recorded' ? 'Recorded before it ran. Another event may have its result.' : undefined;
  return (
    <Badge tone={RESULT_TONES[result]} hint={hint}>
      {result}
    </Badge>
  );
}

/** Everything that the log has about one event, or what the administrators of `project` see of it. */
export function EventDrawer({
  sequence,
  project,
  onClose,
}: {
  sequence: number;
  project?: string;
  onClose: () => void;
}) {
  const query = { project, after: sequence - 1, continue: sequence };
  const { data, error } = useQuery({
    queryKey: ['audit', query],
    queryFn: async () => {
      const [event] = (await request<EventList>(apiPath(AUDIT_EVENTS), { query })).items;
      if (!event) throw new ApiError(404, 'There is no such event. It may have expired.');
      return event;
    },
  });

  let body = <Loading />;
  if (data) body = <Details event={data} project={project} />;
  else if (error) body = <ErrorState error={error} />;
  return (
    <Drawer opened onClose={onClose} title={`Audit event ${sequence}`} size={680}>
      {body}
    </Drawer>
  );
}

function factsOf(event: AuditEvent): Fact[] {
  const { spec, status } = event;
  const changes = changesOf(event);
  const all: Fact[] = [
    [
      'Result',
      <>
        <ResultBadge event={event} /> {status.responseStatus?.code ? `HTTP ${status.responseStatus.code}` : ''}
      </>,
    ],
    [
      'Time',
      <>
        {formatTime(spec.at)} (<Age time={new Date(spec.at).toISOString()} relative />)
      </>,
    ],
    ['User', userOf(event)],
    ['Groups', status.user?.groups?.join(', ')],
    ['Impersonated', status.impersonatedUser?.username],
    ['Credential', status.user?.extra?.['authentication.kubernetes.io/credential-id']?.join(', ')],
    ['Verb', status.verb],
    ['Resource', resourceOf(event)],
    ['Object', objectOf(event)],
    ['Changes', changes.length > 0 && changes.map((change) => <div key={change.path}>{changeText(change)}</div>)],
    ['Project', projectOf(event)],
    ['Target', annotation(event, 'hanse.dev/target')],
    ['Requests', annotation(event, 'hanse.dev/count')],
    ['Path', status.requestURI],
    ['Source', status.sourceIPs?.join(', ')],
    ['Client', status.userAgent],
    ['Request ID', status.auditID],
  ];
  return all.filter(([, value]) => value);
}

function Details({ event, project }: { event: AuditEvent; project?: string }) {
  const log = project ? `${paths.project(project)}/audit` : '/audit';
  const reason =
    event.status.responseStatus?.message ||
    annotation(event, 'authorization.k8s.io/reason') ||
    annotation(event, 'hanse.dev/reason');
  const { name, resource } = event.status.objectRef ?? {};
  const page = objectPage(event);
  const link = { variant: 'default', size: 'xs' };

  return (
    <Stack>
      <Text size="md" style={{ overflowWrap: 'anywhere' }}>
        {sentenceText(event)}
      </Text>
      {reason && <Notice tone={resultOf(event) === 'Succeeded' ? 'neutral' : 'warning'}>{reason}</Notice>}
      <Facts facts={factsOf(event)} />
      <Group gap={6}>
        <LinkButton {...link} to={withSearch(log, { user: userOf(event) })}>
          Events of this user
        </LinkButton>
        {name && (
          <LinkButton
            {...link}
            to={withSearch(log, { resource, q: name, project: project ? undefined : projectOf(event) })}
          >
            Events of this object
          </LinkButton>
        )}
        {page && (
          <LinkButton {...link} to={page}>
            Open its page
          </LinkButton>
        )}
      </Group>
      <CodeBlock label="YAML of the event" code={toYaml(event)} />
    </Stack>
  );
}
