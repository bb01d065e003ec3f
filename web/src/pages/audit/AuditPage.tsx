import { Button, Group, Menu, Popover, Text } from '@mantine/core';
import { useDebouncedValue, useMediaQuery } from '@mantine/hooks';
import { ChevronDown, Download, ScrollText, SearchX, SquareTerminal } from 'lucide-react';
import { useMemo, useState, type ReactNode } from 'react';
import { AUDIT_EVENTS } from '@/api/resources';
import { useCan } from '@/api/session';
import { ApiError } from '@/api/client';
import { Badge } from '@/components/Badge';
import { CodeBlock } from '@/components/CodeBlock';
import { Card, Page } from '@/components/Page';
import { EmptyState, ErrorState, Loading } from '@/components/states';
import { DataTable, type Column } from '@/components/table/DataTable';
import { download } from '@/lib/download';
import { plural, sentence as capitalize } from '@/lib/format';
import { useSearchParams } from '@/lib/navigation';
import classes from './audit.module.css';
import { AuditFilters } from './AuditFilters';
import { changesOf, changeText, formatTime, resourceOf, sentence, verbOf, type AuditEvent } from './event';
import { EventDrawer, ResultBadge } from './EventDrawer';
import { csv, jsonLine } from './export';
import { command, matcher, parseFilter, serverQuery, type Filter } from './filter';
import type { Criteria, SearchState } from './search';
import { useAuditSearch } from './useAuditSearch';

const PAGE_SIZE = 100;
/** Pause in typing after which a search starts. */
const TYPING_MS = 250;
const TITLE = { title: 'Audit log', description: 'Changes, denied requests, and access to secrets and credentials.' };

function Summary({ event }: { event: AuditEvent }) {
  const { action, object, place } = sentence(event);
  // A named action, such as a sleep or a deletion, says more than the fields that it changes.
  const changes = ['update', 'patch'].includes(verbOf(event)) ? changesOf(event).map(changeText).join('; ') : '';
  return (
    <span title={`${capitalize(action)} ${object} ${place} ${changes}`}>
      {capitalize(action)}{' '}
      <Text span inherit fw={550}>
        {object}
      </Text>{' '}
      <Text span inherit c="dimmed">
        {[place, changes].filter(Boolean).join(' · ')}
      </Text>
    </span>
  );
}

// The columns have no `value`, because sorting a part of the log would mislead.
const COLUMNS: Column<AuditEvent>[] = [
  {
    id: 'time',
    header: 'Time',
    width: 186,
    cell: ({ spec }) => <span className={classes.time}>{formatTime(spec.at)}</span>,
  },
  { id: 'user', header: 'User', width: 160, cell: (event) => sentence(event).actor },
  { id: 'event', header: 'Event', cell: (event) => <Summary event={event} /> },
  { id: 'resource', header: 'Resource', width: 190, wideOnly: true, cell: resourceOf },
  { id: 'source', header: 'Source', width: 110, wideOnly: true, cell: ({ status }) => status.sourceIPs?.[0] },
  { id: 'result', header: 'Result', width: 112, cell: (event) => <ResultBadge event={event} /> },
];

/** On a phone, what happened comes first. */
const PHONE_COLUMNS = ['event', 'user', 'time', 'result'].flatMap((id) =>
  COLUMNS.filter((column) => column.id === id).map((column) => ({ width: 300, ...column })),
);

function criteriaOf(filter: Filter): Criteria {
  const now = Date.now();
  return { query: serverQuery(filter, now), matches: matcher(filter, now), pageSize: PAGE_SIZE };
}

export default function AuditPage() {
  const { allowed, loading, reason = '' } = useCan({ verb: 'list', resource: AUDIT_EVENTS });
  if (allowed) return <AuditLog />;
  return (
    <Page {...TITLE}>
      <Card>{loading ? <Loading /> : <ErrorState error={new ApiError(403, reason)} />}</Card>
    </Page>
  );
}

/** The whole log as a page, or the events of `project` as a part of that project's page. */
export function AuditLog({ project }: { project?: string }) {
  const [params, update] = useSearchParams();
  const chosen = parseFilter(project ? { ...params, project: '' } : params);
  const filter = { ...chosen, project: project ?? chosen.project };
  const isPhone = useMediaQuery('(width < 600px)', false, { getInitialValueInEffect: false });

  const [settled] = useDebouncedValue(JSON.stringify(filter), TYPING_MS);
  const criteria = useMemo(() => criteriaOf(JSON.parse(settled) as Filter), [settled]);
  const [search, loadOlder] = useAuditSearch(criteria);

  // While paused, newer events are left out, so that the rows do not move.
  const [pausedAt, setPausedAt] = useState<number>();
  const events = useMemo(
    () => search.events.filter(({ spec }) => spec.sequence <= (pausedAt ?? Infinity)),
    [search.events, pausedAt],
  );

  // A new search ends the pause.
  const [pausedFor, setPausedFor] = useState(criteria);
  if (pausedFor !== criteria) {
    setPausedFor(criteria);
    setPausedAt(undefined);
  }

  const isPaused = pausedAt !== undefined;
  const togglePause = () => setPausedAt(isPaused ? undefined : (events[0]?.spec.sequence ?? 0));
  const isEmpty = events.length === 0;

  return (
    <Layout inProject={Boolean(project)} filter={filter} events={events}>
      <div className={classes.frame}>
        <AuditFilters filter={chosen} events={search.events} inProject={Boolean(project)} />
        <div className={classes.status}>
          {!criteria.query?.until && (
            <Liveness
              search={search}
              held={isPaused ? search.events.length - events.length : undefined}
              toggle={togglePause}
            />
          )}
          <Progress search={search} shown={events.length} loadOlder={loadOlder} />
        </div>
        <DataTable
          bare
          label="Audit events"
          urlPrefix="table-"
          list={{ items: events, loading: isEmpty && search.searching, error: isEmpty ? search.error : undefined }}
          columns={isPhone ? PHONE_COLUMNS : COLUMNS}
          rowKey={({ metadata }) => metadata.name}
          onRowClick={({ spec }) => update({ event: String(spec.sequence) }, { push: true })}
          empty={<NoEvents filtered={Object.values(chosen).some(Boolean)} more={search.older === 'more'} />}
        />
      </div>
      {params.event && (
        <EventDrawer sequence={Number(params.event)} project={project} onClose={() => update({ event: '' })} />
      )}
    </Layout>
  );
}

function Layout(props: { inProject: boolean; filter: Filter; events: AuditEvent[]; children: ReactNode }) {
  const actions = (
    <>
      <CliPopover filter={props.filter} />
      <ExportMenu events={props.events} />
    </>
  );
  if (!props.inProject)
    return (
      <Page {...TITLE} actions={actions}>
        {props.children}
      </Page>
    );
  return (
    <>
      <Group gap={8}>
        <Text c="dimmed" mr="auto">
          {TITLE.description}
        </Text>
        {actions}
      </Group>
      {props.children}
    </>
  );
}

function NoEvents({ filtered, more }: { filtered: boolean; more: boolean }) {
  if (!filtered)
    return (
      <EmptyState icon={ScrollText} title="No events yet">
        The next change appears here.
      </EmptyState>
    );
  return (
    <EmptyState icon={SearchX} title="No event matches">
      {more
        ? 'Load older events to search further back, or remove a filter.'
        : 'Remove a filter, or choose a longer time range.'}
    </EmptyState>
  );
}

/** Whether new events arrive. `held` is the number of those that are not shown, if the user has paused. */
function Liveness({ search, held, toggle }: { search: SearchState; held?: number; toggle: () => void }) {
  let badge = <Badge tone="success">Live</Badge>;
  if (held !== undefined) badge = <Badge>Paused{held > 0 && `, ${held.toLocaleString('en')} new`}</Badge>;
  else if (!search.live) badge = search.searching ? <Badge>Connecting</Badge> : <Badge tone="warning">Not live</Badge>;
  return (
    <>
      {badge}
      <Button size="compact-xs" variant="subtle" color="gray" flex="none" onClick={toggle}>
        {held === undefined ? 'Pause' : 'Resume'}
      </Button>
    </>
  );
}

function Progress({ search, shown, loadOlder }: { search: SearchState; shown: number; loadOlder: () => void }) {
  const { older, reached, searching, error } = search;
  const extent = {
    more: reached === undefined ? '' : ` since ${formatTime(reached)}`,
    none: ' in total',
    full: '. Set Until to see older ones',
  }[older];
  return (
    <>
      <Text size="xs" c={error ? 'var(--danger)' : 'dimmed'} ml="auto" truncate>
        {error && shown > 0 ? capitalize(error.message) : !error && plural(shown, 'event') + extent}
      </Text>
      {older === 'more' && (
        <Button size="compact-xs" variant="default" flex="none" loading={searching} onClick={loadOlder}>
          {error ? 'Try again' : 'Load older events'}
        </Button>
      )}
    </>
  );
}

function ExportMenu({ events }: { events: AuditEvent[] }) {
  return (
    <Menu>
      <Menu.Target>
        <Button variant="default" leftSection={<Download size={14} />} rightSection={<ChevronDown size={13} />}>
          Export
        </Button>
      </Menu.Target>
      <Menu.Dropdown>
        <Menu.Label>{plural(events.length, 'loaded event')}</Menu.Label>
        <Menu.Item onClick={() => download('audit.csv', csv(events.toReversed()))}>CSV</Menu.Item>
        <Menu.Item onClick={() => download('audit.jsonl', events.toReversed().map(jsonLine).join(''))}>
          JSON lines
        </Menu.Item>
      </Menu.Dropdown>
    </Menu>
  );
}

function CliPopover({ filter }: { filter: Filter }) {
  const { text, omitted } = command(filter);
  return (
    <Popover position="bottom-end" width={460} shadow="md" trapFocus returnFocus>
      <Popover.Target>
        <Button variant="default" leftSection={<SquareTerminal size={14} />}>
          CLI
        </Button>
      </Popover.Target>
      <Popover.Dropdown p="xs">
        <CodeBlock label="CLI equivalent" code={text} />
        {omitted.length > 0 && (
          <Text size="xs" c="dimmed" mt={6}>
            The command has no filter for the {omitted.join(' or the ')}.
          </Text>
        )}
      </Popover.Dropdown>
    </Popover>
  );
}
