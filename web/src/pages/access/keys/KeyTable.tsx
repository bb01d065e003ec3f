import { Drawer, Stack } from '@mantine/core';
import { KeyRound, MonitorSmartphone, Trash2 } from 'lucide-react';
import { useMemo, type ReactNode } from 'react';
import { useList } from '@/api/live';
import { ACCESS_KEYS, objectKey, OWNED_ACCESS_KEYS, type AccessKey } from '@/api/resources';
import { useCan, useSelf } from '@/api/session';
import { ActionButton } from '@/components/actions';
import { Age, useNow } from '@/components/Age';
import { Badge } from '@/components/Badge';
import { YamlEditor } from '@/components/editor/YamlEditor';
import { Owner } from '@/components/Owner';
import { Facts, type Fact } from '@/components/Page';
import { EmptyState, Notice } from '@/components/states';
import { DataTable, type Column } from '@/components/table/DataTable';
import { excerpt, sentence } from '@/lib/format';
import { useSearchParams } from '@/lib/navigation';
import { toYaml } from '@/lib/yaml';
import { ageColumn, CreateButton, Noted, useCreating } from '../parts';
import { fromOwner, subjectKey, type Subject } from '../subjects';
import { keyLimits, KeyMenuItems, revokeKeys } from './actions';
import { CreateKeyDrawer, useOwnSubjects } from './CreateKeyDrawer';
import { describeScope, keyExpiry, keyState, sessionType } from './model';

const TONES = { Active: 'success', Disabled: 'neutral', Expired: 'neutral', Invalid: 'danger' } as const;

function KeyStatus({ accessKey: key }: { accessKey: AccessKey }) {
  const state = keyState(key, useNow());
  if (useSelf().accessKey === key.metadata.name) return <Badge tone="info">This browser</Badge>;
  return (
    <Badge tone={TONES[state]} hint={key.status?.invalidReason}>
      {state}
    </Badge>
  );
}

function keyColumns(sessions: boolean, withOwner: boolean): Column<AccessKey>[] {
  const note = ({ spec }: AccessKey) => excerpt((sessions && spec?.description) || spec?.displayName);
  return [
    {
      id: 'name',
      header: 'Name',
      value: (key) => key.metadata.name,
      cell: (key) => <Noted name={key.metadata.name} note={note(key)} />,
    },
    { id: 'note', header: 'Purpose', hidden: true, value: note },
    {
      id: 'state',
      header: 'State',
      width: 115,
      facet: true,
      value: (key) => keyState(key, Date.now()),
      cell: (key) => <KeyStatus accessKey={key} />,
    },
    {
      id: 'owner',
      header: 'Owner',
      width: 160,
      facet: withOwner,
      hidden: !withOwner,
      value: ({ spec }) => spec?.user || `team ${spec?.team}`,
      cell: ({ spec }) => <Owner owner={spec} />,
    },
    sessions
      ? { id: 'type', header: 'Type', width: 120, facet: true, value: sessionType }
      : { id: 'scope', header: 'Scope', wideOnly: withOwner, value: describeScope },
    {
      id: 'used',
      header: 'Last used',
      width: 100,
      unsearchable: true,
      value: ({ status }) => status?.lastActivity,
      cell: ({ status }) => <Age time={status?.lastActivity} relative />,
    },
    {
      id: 'expires',
      header: 'Expires',
      width: 90,
      unsearchable: true,
      value: keyExpiry,
      cell: (key) => (keyExpiry(key) ? <Age time={keyExpiry(key)} relative /> : 'Never'),
    },
    ageColumn(),
  ];
}

/** Returns the keys that the user may see. Only the administrative API has those of others, and only it has a watch. */
function useKeys(owner: Subject | undefined) {
  const all = useCan({ verb: 'list', resource: ACCESS_KEYS });
  const own = useOwnSubjects();
  const foreign = owner && !own.some((subject) => subjectKey(subject) === subjectKey(owner));
  const list = useList<AccessKey>(all.allowed || foreign ? ACCESS_KEYS : OWNED_ACCESS_KEYS, { enabled: !all.loading });
  return { ...list, loading: list.loading || all.loading, foreign };
}

interface KeyTableProps {
  /** Shows only the keys of this user or team, with a button that creates one. */
  owner?: Subject;
  /** Shows logins and one-time links instead of access keys. */
  sessions?: boolean;
  toolbar?: ReactNode;
}

export function KeyTable({ owner, sessions = false, toolbar }: KeyTableProps) {
  const [params, update] = useSearchParams();
  const [creating, closeDrawer] = useCreating();
  const { foreign, ...list } = useKeys(owner);
  const context = { all: list.items, current: useSelf().accessKey };

  const wanted = owner && subjectKey(owner);
  const columns = useMemo(() => keyColumns(sessions, !wanted), [sessions, wanted]);
  const items = useMemo(() => {
    const isOwned = (subject?: Subject) => !wanted || (subject && subjectKey(subject) === wanted);
    return list.items.filter((key) => Boolean(sessionType(key)) === sessions && isOwned(fromOwner(key.spec)));
  }, [list.items, sessions, wanted]);
  const shown = items.find(({ metadata }) => metadata.name === params.key);

  const create = owner && !sessions && (
    <CreateButton secondary resource={foreign ? ACCESS_KEYS : OWNED_ACCESS_KEYS}>
      Create access key
    </CreateButton>
  );

  return (
    <>
      <DataTable
        label={sessions ? 'Sessions' : 'Access keys'}
        list={{ ...list, items }}
        columns={columns}
        defaultSort="age"
        rowKey={objectKey}
        onRowClick={(key) => update({ key: key.metadata.name }, { push: true })}
        rowMenu={(key) => <KeyMenuItems accessKey={key} all={list.items} />}
        bulkActions={(keys, clear) => (
          <ActionButton variant="default" icon={Trash2} onClick={() => revokeKeys(keys, context, clear)}>
            Revoke
          </ActionButton>
        )}
        toolbar={toolbar ?? create}
        empty={sessions ? NO_SESSIONS : NO_KEYS}
      />
      {creating && <CreateKeyDrawer owner={owner} onClose={closeDrawer} />}
      {shown && <KeyDetails accessKey={shown} onClose={() => update({ key: undefined })} />}
    </>
  );
}

const NO_KEYS = (
  <EmptyState icon={KeyRound} title="No access keys">
    Create an access key for scripts, CI and the CLI.
  </EmptyState>
);

const NO_SESSIONS = (
  <EmptyState icon={MonitorSmartphone} title="No sessions">
    Signing in with a browser or the CLI starts one.
  </EmptyState>
);

function KeyDetails({ accessKey: key, onClose }: { accessKey: AccessKey; onClose: () => void }) {
  const {
    metadata: { managedFields: _managedFields, ...metadata },
    spec,
    status,
  } = key;

  const time = (value?: string | null) => value && <Age time={value} relative />;
  const optional: Fact[] = [
    ['Purpose', spec?.description || spec?.displayName],
    ['Created by', spec?.binding?.creator && <Owner key="creator" owner={spec.binding.creator} />],
    ['Created', time(metadata.creationTimestamp)],
    ['Last used', time(status?.lastActivity)],
    ['Rotated', time(spec?.rotated)],
    ['Old secret expires', time(status?.previousExpires)],
  ];
  const facts: Fact[] = [
    ['State', <KeyStatus key="state" accessKey={key} />],
    ['Owner', <Owner key="owner" owner={spec} />],
    ...keyLimits(key),
    ...optional.filter(([, value]) => value),
  ];

  return (
    <Drawer
      opened
      onClose={onClose}
      size={560}
      title={`${sessionType(key) ? 'Session' : 'Access key'} ${metadata.name}`}
    >
      <Stack>
        {status?.invalidReason && <Notice tone="warning">{sentence(status.invalidReason)}</Notice>}
        <Facts facts={facts} />
        <YamlEditor label="YAML" value={toYaml({ ...key, metadata })} />
      </Stack>
    </Drawer>
  );
}
