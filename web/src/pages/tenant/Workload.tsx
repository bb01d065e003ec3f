/** The part of a tenant cluster's overview that shows what runs in it, and what that uses and costs. */

import { Text } from '@mantine/core';
import { useQuery } from '@tanstack/react-query';
import { CircleAlert, CircleCheck, Info, TriangleAlert } from 'lucide-react';
import type { ReactNode } from 'react';
import { request } from '@/api/client';
import { apiPath, PROJECTS, type Project, type Tenant } from '@/api/resources';
import { useCan } from '@/api/session';
import { AppLink, PlainLink } from '@/components/AppLink';
import { Feed, FeedItem } from '@/components/Conditions';
import { Card } from '@/components/Page';
import { Loading } from '@/components/states';
import { UsageBar } from '@/components/UsageBar';
import { plural } from '@/lib/format';
import { paths, withSearch } from '@/lib/paths';
import { projectOf, tenantState, usesHostNodes } from '@/lib/tenant';
import { formatMoney } from '../cost/report';
import { useCostReport } from '../cost/useCostReport';
import { GPU_RESOURCES } from '../nodes/model';
import { QuotaMeter } from '../projects/QuotaMeter';
import { formatAmount } from '../projects/quotas';
import type { Problem, Tally } from '../workloads/census';
import { useCensus, type Counted } from '../workloads/useCensus';
import { quotasOf } from './quota';
import { tenantAction, tenantPath } from './tenant';
import classes from './tenant.module.css';

/** Most problems that are listed. */
const MAX_PROBLEMS = 8;
/** Time between two reads of the project, whose quota usage cannot be watched. */
const QUOTA_INTERVAL_MS = 15_000;

interface Props {
  tenant: Tenant;
  census?: Counted;
}

export function Workload({ tenant }: { tenant: Tenant }) {
  const use = useCan(tenantAction('use', tenant));
  const isMember = useCan({ verb: 'get', resource: PROJECTS, name: projectOf(tenant) }).allowed;
  const { isUp, census, error } = useCensus(tenant, use.allowed);

  let absence = isUp && !error ? 'Counting' : 'Unknown';
  if (tenantState(tenant) === 'Sleeping') absence = 'Asleep';
  else if (use.reason || census) absence = 'Not available';

  let problems = <Loading />;
  if (census) {
    problems = <Problems tenant={tenant} census={census} />;
  } else if (error) {
    problems = (
      <Feed>
        <FeedItem icon={TriangleAlert} tone="warning" title={error.message} />
      </Feed>
    );
  }

  return (
    <>
      <div className={classes.figures} role="group" aria-label="Key figures">
        <Figures tenant={tenant} census={census} absence={absence} />
        {isMember && <Cost tenant={tenant} />}
      </div>
      <div className={classes.columns}>
        {isUp && (
          <Card title="Problems" flush>
            {problems}
          </Card>
        )}
        <Quotas tenant={tenant} census={census} isMember={isMember} />
      </div>
    </>
  );
}

function Figure(props: { label: string; to: string; value?: string; note?: string; children?: ReactNode }) {
  return (
    <PlainLink to={props.to}>
      {props.label} <strong>{props.value ?? '–'}</strong> <small>{props.note}</small>
      {props.children}
    </PlainLink>
  );
}

function Figures({ tenant, census, absence }: Props & { absence: string }) {
  const link = (kind: string) => withSearch(tenantPath(tenant, 'workloads'), { kind });
  const objects = (label: string, kind: string, tally?: Tally) => (
    <Figure
      label={label}
      to={link(kind)}
      value={tally?.total.toLocaleString('en')}
      note={tally ? `${tally.ready.toLocaleString('en')} ready` : absence}
    />
  );

  const resource = (label: string, names: string[], format: (amount: number) => string) => {
    const sum = (amount: (name: string) => number | undefined) => names.reduce((all, n) => all + (amount(n) ?? 0), 0);
    const requested = sum((name) => census?.used.get(`requests.${name}`));
    // Others use shared nodes too, so their size says nothing about what is left.
    const offered = usesHostNodes(tenant) ? 0 : sum((name) => census?.allocatable.get(name));
    const note = offered > 0 ? `requested of ${format(offered)}` : 'requested';
    return (
      <Figure
        label={label}
        to={link('pods')}
        value={census?.pods && format(requested)}
        note={census?.pods ? note : absence}
      >
        {census?.pods && offered > 0 && (
          <UsageBar ratio={requested / offered} label={`${label} requested`} capacity={names === GPU_RESOURCES} />
        )}
      </Figure>
    );
  };

  const number = (amount: number) => amount.toLocaleString('en', { maximumFractionDigits: 2 });

  return (
    <>
      {objects('Workloads', 'deployments.apps', census?.workloads)}
      {objects('Pods', 'pods', census?.pods)}
      {objects('Nodes', 'nodes', census?.nodes)}
      {resource('CPU cores', ['cpu'], number)}
      {resource('Memory', ['memory'], (bytes) => formatAmount('memory', String(bytes)))}
      {resource('GPUs', GPU_RESOURCES, number)}
    </>
  );
}

function Cost({ tenant }: Props) {
  const filter = { project: projectOf(tenant), tenant: tenant.metadata.name };
  const { data, error, isPlaceholderData } = useCostReport('tenant', 'month', { ...filter, limit: 1 });
  const value = data && !isPlaceholderData ? formatMoney(data.total.costMicros, data.currency) : undefined;
  return <Figure label="Cost" to={withSearch('/cost', filter)} value={value} note={error ? 'Unknown' : 'this month'} />;
}

function Problems({ tenant, census: { problems, gaps } }: Required<Props>) {
  const hidden = problems.length - MAX_PROBLEMS;
  return (
    <Feed>
      {problems.slice(0, MAX_PROBLEMS).map((problem, index) => (
        <ProblemItem key={index} tenant={tenant} problem={problem} />
      ))}
      {hidden > 0 && <FeedItem icon={TriangleAlert} tone="warning" title={plural(hidden, 'more problem')} />}
      {problems.length === 0 && gaps.length === 0 && (
        <FeedItem icon={CircleCheck} tone="success" title="No workload, pod or node has a problem" />
      )}
      {gaps.length > 0 && (
        <FeedItem icon={Info} tone="neutral" title="This overview is incomplete">
          {gaps.join(' ')}
        </FeedItem>
      )}
    </Feed>
  );
}

function ProblemItem({ tenant, problem }: Props & { problem: Problem }) {
  const { link, namespace, subject, title, message, tone, count } = problem;
  const notes = [namespace && `in ${namespace}`, count > 1 && `and ${count - 1} more like it`];
  return (
    <FeedItem
      icon={tone === 'danger' ? CircleAlert : TriangleAlert}
      tone={tone}
      title={
        <AppLink to={withSearch(tenantPath(tenant, 'workloads'), link)} c="inherit">
          {subject} {title}
        </AppLink>
      }
      note={notes.filter(Boolean).join(', ')}
    >
      {message}
    </FeedItem>
  );
}

function Quotas({ tenant, census, isMember }: Props & { isMember: boolean }) {
  const path = apiPath(PROJECTS, { name: projectOf(tenant) });
  const { data, error, isLoading } = useQuery({
    queryKey: [path],
    queryFn: () => request<Project>(path),
    enabled: isMember,
    staleTime: 0,
    refetchInterval: QUOTA_INTERVAL_MS,
  });

  const groups = quotasOf(tenant, data, census?.pods && census.used);
  const link = isMember && <AppLink to={paths.project(projectOf(tenant), 'quotas')}>Project quotas</AppLink>;

  return (
    <Card title="Quota" actions={link}>
      <div className={classes.quotas}>
        {groups.map(({ scope, limits }) => (
          <div key={scope} role="group" aria-label={scope}>
            <Text size="xs" c="dimmed">
              {scope}
            </Text>
            {limits.map((usage) => (
              <QuotaMeter key={usage.resource} usage={usage} named />
            ))}
          </div>
        ))}
        {!data && !isLoading && (
          <Text c="dimmed">{error?.message ?? 'Only members of the project can see its quotas.'}</Text>
        )}
        {data && groups.length === 0 && <Text c="dimmed">No quota applies.</Text>}
      </div>
    </Card>
  );
}
