import { ActionIcon, Button, Select, Switch, Text, Tooltip } from '@mantine/core';
import { Clock, Download, RotateCw, ScrollText, SearchX, WrapText, type LucideIcon } from 'lucide-react';
import { useMemo, type ReactNode } from 'react';
import { withQuery, type Query } from '@/api/client';
import { Badge } from '@/components/Badge';
import { EmptyState, ErrorState, Loading } from '@/components/states';
import { SearchField } from '@/components/table/Toolbar';
import { download } from '@/lib/download';
import { plural, sentence } from '@/lib/format';
import { useSearchParams } from '@/lib/navigation';
import { logFile, matchingLines } from './buffer';
import { LogLines } from './LogLines';
import classes from './logs.module.css';
import { useLog, type LogState } from './useLog';

const TAILS = [100, 1000, 10_000].map((count) => ({ value: String(count), label: `Last ${plural(count, 'line')}` }));

/** The search parameters that the viewer uses. */
export const LOG_PARAMS = ['tail', 'follow', 'wrap', 'timestamps', 'find'];

/** Returns the viewer's settings, which are in the URL. */
export function useLogOptions() {
  const [params] = useSearchParams();
  return {
    tail: TAILS.find(({ value }) => value === params.tail)?.value ?? '1000',
    follow: params.follow !== 'false',
    wrap: params.wrap === 'true',
    timestamps: params.timestamps === 'true',
    find: params.find ?? '',
  };
}

interface Props {
  label: string;
  path: string;
  /** Parameters other than `tailLines` and `follow`. With `timestamps`, the user can show and hide the times. */
  query: Query;
  fileName: string;
  height: string;
  /** Controls that choose the log. */
  children: ReactNode;
}

/** A log with search, follow and download. */
export function LogViewer({ label, path, query, fileName, height, children }: Props) {
  const [, update] = useSearchParams();
  const { tail, follow, wrap, timestamps, find } = useLogOptions();
  const url = withQuery(path, { ...query, tailLines: tail, follow });
  const [log, reload] = useLog(url, query.timestamps === true);
  const lines = useMemo(() => matchingLines(log.lines, find), [log.lines, find]);
  const toggle = (name: string, on: boolean) => ({ pressed: on, onClick: () => update({ [name]: on ? '' : 'true' }) });

  let body: ReactNode;
  if (lines.length > 0) {
    body = <LogLines key={url + find} {...{ label, lines, wrap, timestamps }} filter={find} />;
  } else if (log.error) {
    body = <ErrorState error={log.error} />;
  } else if (log.status === 'loading') {
    body = <Loading />;
  } else if (log.lines.length > 0) {
    body = (
      <EmptyState icon={SearchX} title="No line matches">
        Change the search, or load more lines.
      </EmptyState>
    );
  } else {
    body = (
      <EmptyState icon={ScrollText} title="The log is empty">
        {follow ? 'New lines appear here.' : 'Turn on Follow to wait for new lines.'}
      </EmptyState>
    );
  }

  return (
    <div className={classes.frame} style={{ height }}>
      <div className={classes.toolbar}>
        {children}
        <SearchField label="Search the log" value={find} onChange={(value) => update({ find: value })} />
        <Select
          aria-label="Lines to load"
          w={155}
          data={TAILS}
          value={tail}
          onChange={(value) => update({ tail: value ?? '' })}
        />
        <Switch
          label="Follow"
          ml="auto"
          mr={6}
          size="xs"
          checked={follow}
          onChange={() => update({ follow: follow ? 'false' : '' })}
        />
        {query.timestamps && <Tool icon={Clock} label="Show timestamps" {...toggle('timestamps', timestamps)} />}
        <Tool icon={WrapText} label="Wrap lines" {...toggle('wrap', wrap)} />
        <Tool
          icon={Download}
          label="Download these lines"
          onClick={() => download(fileName, logFile(lines, timestamps))}
        />
      </div>
      <div className={classes.body}>{body}</div>
      <div className={classes.footer}>
        <Status log={log} follow={follow} reload={reload} />
        <Text size="xs" c="dimmed" ml="auto" flex="none">
          {find && `${lines.length.toLocaleString('en')} of `}
          {plural(log.lines.length, 'line')}
          {Boolean(log.lines[0]?.number) && ', older ones were dropped'}
        </Text>
      </div>
    </div>
  );
}

function Tool({
  icon: Icon,
  label,
  pressed,
  onClick,
}: {
  icon: LucideIcon;
  label: string;
  pressed?: boolean;
  onClick: () => void;
}) {
  return (
    <Tooltip label={label}>
      <ActionIcon
        className={classes.tool}
        variant="default"
        size={32}
        aria-label={label}
        aria-pressed={pressed}
        onClick={onClick}
      >
        <Icon size={14} />
      </ActionIcon>
    </Tooltip>
  );
}

function Status({
  log: { status, error, lines },
  follow,
  reload,
}: {
  log: LogState;
  follow: boolean;
  reload: () => void;
}) {
  if (status === 'loading' || (status === 'streaming' && !follow)) return <Badge>Loading</Badge>;
  if (status === 'streaming') return <Badge tone="success">Following</Badge>;

  const reason = error && lines.length > 0 && (
    <Text size="xs" c="dimmed" truncate>
      {sentence(error.message)}
    </Text>
  );
  if (status === 'retrying') {
    return (
      <>
        <Badge tone="warning">Reconnecting</Badge>
        {reason}
      </>
    );
  }

  return (
    <>
      {status === 'failed' ? (
        <Badge tone="danger">Failed</Badge>
      ) : (
        <Badge>{follow ? 'The stream has ended' : 'Not following'}</Badge>
      )}
      {reason}
      <Button
        size="compact-xs"
        variant="subtle"
        color="gray"
        flex="none"
        leftSection={<RotateCw size={12} />}
        onClick={reload}
      >
        Reload
      </Button>
    </>
  );
}
