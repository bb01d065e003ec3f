import { Select, SimpleGrid, Stack, TextInput } from '@mantine/core';
import { useDebouncedValue } from '@mantine/hooks';
import { useQuery } from '@tanstack/react-query';
import { CircleX, Users } from 'lucide-react';
import { useState } from 'react';
import { request } from '@/api/client';
import { useList } from '@/api/live';
import { apiPath, PROJECTS, resource, type Resource } from '@/api/resources';
import { useCan, useSelf } from '@/api/session';
import { CodeBlock } from '@/components/CodeBlock';
import { Card, Page } from '@/components/Page';
import { EmptyState, ErrorNotice, Loading, Notice } from '@/components/states';
import { DataTable, type Column } from '@/components/table/DataTable';
import { sentence } from '@/lib/format';
import { useSearchParams } from '@/lib/navigation';
import { SubjectName, subjectPath } from './parts';
import { checkCommand, describeCheck, KINDS, parseCheck, resourceAttributes, type Check } from './review/model';
import { VERBS } from './roles/model';
import { subjectKey, type Subject } from './subjects';
import { SubjectSelect } from './SubjectSelect';

const AUTHORIZATION = 'authorization.k8s.io/v1';
const SELF_REVIEWS = resource(AUTHORIZATION, 'SelfSubjectAccessReview', 'selfsubjectaccessreviews');
const SUBJECT_REVIEWS = resource(AUTHORIZATION, 'SubjectAccessReview', 'subjectaccessreviews');
const WHO_CAN_REVIEWS = resource('hanse.dev/v1', 'WhoCanReview', 'whocanreviews');

/** Time without typing after which a name is checked. Finding who can evaluates every user. */
const TYPING_PAUSE_MS = 300;

function useReview<T>(kind: Resource, check: Check, user?: string) {
  const spec = { resourceAttributes: resourceAttributes(check), user };
  return useQuery({
    queryKey: ['review', kind.plural, spec],
    queryFn: async ({ signal }) => (await request<{ status: T }>(apiPath(kind), { body: { spec }, signal })).status,
    gcTime: 0,
  });
}

export default function ReviewPage() {
  const [params] = useSearchParams();
  const list = useList(PROJECTS);
  const projects = list.items.map(({ metadata }) => metadata.name).sort();
  const defaultProject = projects.includes('default') ? 'default' : (projects[0] ?? 'default');

  const [name] = useDebouncedValue(params.name, TYPING_PAUSE_MS);
  const [subresource] = useDebouncedValue(params.subresource, TYPING_PAUSE_MS);
  const check = parseCheck({ ...params, name, subresource }, defaultProject);

  const whoCan = useCan({ verb: 'create', resource: WHO_CAN_REVIEWS });
  const self = useSelf().user?.name;
  const user = params.user === self ? undefined : params.user;

  return (
    <Page title="Permission checks" description="Find out who can take an action, and which rule allows or denies it.">
      {list.loading ? (
        <Loading />
      ) : (
        <>
          <Card>
            <Stack>
              <CheckFields check={check} projects={projects} user={user ?? self} />
              <Verdict check={check} user={user} />
              <CodeBlock
                label="CLI equivalent"
                code={`${checkCommand('why', check, user)}\n${checkCommand('who-can', check)}`}
              />
            </Stack>
          </Card>
          {whoCan.allowed && <WhoCan check={check} />}
          {whoCan.reason && (
            <Notice tone="neutral">You may not list who else can do this. Ask an administrator.</Notice>
          )}
        </>
      )}
    </Page>
  );
}

function CheckFields({ check, projects, user }: { check: Check; projects: string[]; user?: string }) {
  const [, update] = useSearchParams();
  const forOthers = useCan({ verb: 'create', resource: SUBJECT_REVIEWS });
  return (
    <SimpleGrid cols={{ base: 2, sm: 3, lg: 6 }} spacing="sm">
      <SubjectSelect
        label="User"
        only="User"
        placeholder="You"
        disabled={!forOthers.allowed}
        description={forOthers.reason && 'You may check only yourself.'}
        value={user ? { kind: 'User', name: user } : undefined}
        onChange={({ name }) => update({ user: name })}
      />
      <Select
        label="Verb"
        data={[...new Set([...VERBS, check.verb])]}
        value={check.verb}
        onChange={(verb) => update({ verb: verb ?? undefined })}
      />
      <Select
        label="Kind"
        data={KINDS.map(({ id, noun }) => ({ value: id, label: sentence(noun) }))}
        value={check.kind.id}
        onChange={(kind) => update({ kind: kind ?? undefined })}
      />
      <Select
        label="Project"
        searchable
        placeholder="Does not apply"
        disabled={!check.project}
        data={check.project ? [...new Set([...projects, check.project])] : []}
        value={check.project ?? null}
        onChange={(project) => update({ project: project ?? undefined })}
      />
      <ParameterInput label="Name" parameter="name" placeholder="All" />
      <ParameterInput label="Subresource or field" parameter="subresource" placeholder="None" />
    </SimpleGrid>
  );
}

function ParameterInput({ parameter, ...input }: { parameter: string; label: string; placeholder: string }) {
  const [params, update] = useSearchParams();
  // The URL changes asynchronously, which would move the caret and drop keys.
  const [typed, setTyped] = useState<string>();
  return (
    <TextInput
      {...input}
      value={typed ?? params[parameter] ?? ''}
      onChange={({ currentTarget: { value } }) => {
        setTyped(value);
        update({ [parameter]: value });
      }}
      onBlur={() => setTyped(undefined)}
    />
  );
}

function Verdict({ check, user }: { check: Check; user?: string }) {
  const { data, error } = useReview<{ allowed: boolean; reason?: string }>(
    user ? SUBJECT_REVIEWS : SELF_REVIEWS,
    check,
    user,
  );
  if (error) return <ErrorNotice error={error} />;
  return (
    <div role="status" aria-label="Result">
      {data ? (
        <Notice
          tone={data.allowed ? 'success' : 'warning'}
          icon={data.allowed ? undefined : CircleX}
          title={`${user ?? 'You'} ${data.allowed ? 'may' : 'may not'} ${describeCheck(check)}`}
        >
          Reason: {data.reason || 'no rule allows it'}
        </Notice>
      ) : (
        <Notice tone="neutral" title="Checking…">
          {sentence(describeCheck(check))}
        </Notice>
      )}
    </div>
  );
}

type Allowed = Subject & { reason: string };

const COLUMNS: Column<Allowed>[] = [
  {
    id: 'subject',
    header: 'Name',
    width: 220,
    value: ({ name }) => name,
    cell: (row) => <SubjectName subject={row} />,
  },
  { id: 'type', header: 'Kind', width: 90, value: ({ kind }) => kind },
  { id: 'reason', header: 'Why', value: ({ reason }) => sentence(reason) },
];

function WhoCan({ check }: { check: Check }) {
  const { data, isPending, error } = useReview<{ allowed: Allowed[] }>(WHO_CAN_REVIEWS, check);
  return (
    <Card title={`Who can ${describeCheck(check)}`} flush>
      <DataTable
        bare
        label="Users and teams"
        list={{ items: data?.allowed ?? [], loading: isPending, error }}
        columns={COLUMNS}
        defaultSort="subject"
        rowKey={subjectKey}
        rowLink={subjectPath}
        empty={
          <EmptyState icon={Users} title="Nobody can do this">
            Give a user or team a role that allows it.
          </EmptyState>
        }
      />
    </Card>
  );
}
