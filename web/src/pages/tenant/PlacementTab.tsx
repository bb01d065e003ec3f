import { Stack } from '@mantine/core';
import { CircleDashed } from 'lucide-react';
import { useList, useObject } from '@/api/live';
import { PROJECTS, STORE_GROUPS, TENANTS, type Tenant } from '@/api/resources';
import { useCan } from '@/api/session';
import { AppLink } from '@/components/AppLink';
import { Feed, FeedItem } from '@/components/Conditions';
import { ObjectForm } from '@/components/editor/ObjectForm';
import { useEditor } from '@/components/editor/useEditor';
import { Card, Facts, type Fact } from '@/components/Page';
import { EmptyState, ErrorNotice, Loading, Notice } from '@/components/states';
import { formatBytes, sentence } from '@/lib/format';
import { withSearch } from '@/lib/paths';
import { findCondition, hostOf, projectOf } from '@/lib/tenant';
import { KIND_ICONS } from '../failover/icons';
import { PLACEMENT_POLICIES } from '../failover/kinds';
import {
  combinePolicies,
  describeAllowed,
  describeFailback,
  describeFailover,
  describePreferred,
  HELM_WAIT_SECONDS,
  policyName,
} from '../failover/policy';
import { PolicySelect } from '../failover/PolicySelect';
import { describeStandby, moveStep, standbyProblem } from '../failover/standby';
import { StandbySelect } from '../failover/StandbySelect';
import { describeHost, KIND_TONES, outcome, relocationsOf } from '../failover/timeline';
import { EditGuard } from '../projects/EditGuard';
import { SurvivalCard } from './SurvivalCard';
import classes from './tenant.module.css';

export function PlacementTab({ tenant }: { tenant: Tenant }) {
  const editor = useEditor(TENANTS, tenant);
  return (
    <>
      <Progress tenant={tenant} />
      <StandbyWarning tenant={tenant} />
      <StoreProgress tenant={tenant} />
      <div className={classes.columns}>
        <Card title="Host changes" flush>
          <History tenant={tenant} />
        </Card>
        <Stack>
          <SurvivalCard tenant={tenant} />
          <Card title="Current placement">
            <Current tenant={tenant} />
          </Card>
        </Stack>
      </div>
      <Card>
        <ObjectForm editor={editor}>
          <EditGuard requires={editor.requires}>
            <PolicySelect
              editor={editor}
              description="It can narrow the regions that the project's policy allows, and replaces its other settings."
            />
            {!tenant.status?.helm && <StandbySelect editor={editor} inherited="As the placement policies say" />}
          </EditGuard>
        </ObjectForm>
      </Card>
    </>
  );
}

/** The move or failover that is in progress, or the reason why the last one was not possible. */
function Progress({ tenant }: { tenant: Tenant }) {
  const step = moveStep(tenant);
  const last = relocationsOf(tenant).at(-1);
  const relocated = findCondition(tenant, 'Relocated');

  if (step) return <Notice icon={CircleDashed}>{step}</Notice>;
  if (relocated?.status === 'False') {
    return (
      <Notice tone="warning" title="This tenant cluster could not move">
        {sentence(relocated.message ?? '')}
      </Notice>
    );
  }
  return last?.pending && <Notice icon={CircleDashed}>The control plane is starting on {last.to}.</Notice>;
}

function StandbyWarning({ tenant }: { tenant: Tenant }) {
  const problem = standbyProblem(tenant);
  return (
    problem && (
      <Notice tone="warning" title="This tenant cluster has no ready standby">
        {sentence(problem)}
      </Notice>
    )
  );
}

/** The move to another store group that is in progress, or the reason why the last one was not made. */
function StoreProgress({ tenant }: { tenant: Tenant }) {
  const { migration, error } = tenant.status?.store ?? {};
  if (!migration) {
    return (
      error && (
        <Notice tone="warning" title="Its objects did not move">
          {sentence(error)}
        </Notice>
      )
    );
  }

  const { phase = 'Pending', copiedBytes = 0, totalBytes = 0 } = migration;
  const copied = totalBytes ? `${formatBytes(copiedBytes)} of ${formatBytes(totalBytes)} copied` : 'copying';
  const state = { Pending: 'waiting to start', Copying: copied, Aborting: 'aborting' }[phase];
  return (
    <Notice icon={CircleDashed}>
      Moving its objects to other servers: {state}. {sentence(error ?? '')}
    </Notice>
  );
}

function History({ tenant }: { tenant: Tenant }) {
  const relocations = relocationsOf(tenant).toReversed();
  if (relocations.length === 0) return <EmptyState title="It has not changed its host" />;
  return (
    <Feed>
      {relocations.map((relocation) => {
        const { epoch, reason, from, fromRegion, to, toRegion, movedAt } = relocation;
        const title = `${reason} from ${describeHost(from, fromRegion)} to ${describeHost(to, toRegion)}`;
        return (
          <FeedItem key={epoch} icon={KIND_ICONS[reason]} tone={KIND_TONES[reason]} title={title} time={movedAt}>
            {sentence(outcome(relocation))}
          </FeedItem>
        );
      })}
    </Feed>
  );
}

function policyLink(name: string | undefined) {
  return name && <AppLink to={withSearch('/failover/policies', { edit: name })}>{name}</AppLink>;
}

function Current({ tenant }: { tenant: Tenant }) {
  const project = useObject(PROJECTS, projectOf(tenant));
  const policies = useList(PLACEMENT_POLICIES);
  const seesGroups = useCan({ verb: 'list', resource: STORE_GROUPS }).allowed;
  if (project.loading || policies.loading) return <Loading />;

  const inherited = policyName(project.data);
  const own = policyName(tenant);
  // Someone with whom the tenant cluster is shared may not read its project, and so cannot know the rules.
  const { rules, problem } = project.data && !policies.error ? combinePolicies([inherited, own], policies.items) : {};

  const facts: Fact[] = [
    ['Connected cluster', hostOf(tenant)],
    ['Region', tenant.status?.placement?.region],
    ['Standby', describeStandby(tenant)],
    ['Away from', tenant.status?.placement?.displacedFrom],
    ["Project's policy", project.data ? policyLink(inherited) : 'Unknown'],
    ['Own policy', policyLink(own)],
  ];

  const bound = project.data?.spec?.residency?.regions;
  const storeRegion = tenant.status?.store?.region;
  if (bound?.length) facts.push(['Data residency', bound.join(', ')]);
  if (storeRegion) facts.push(['Regional store', `It runs only in ${storeRegion}, whatever the policies allow`]);
  if (seesGroups) facts.push(['Store group', tenant.status?.store?.group]);

  const helm = tenant.status?.helm;
  if (helm?.backingStore === 'Cluster') {
    facts.push(['Failover', 'Off, because its state is stored in its connected cluster']);
  } else if (rules) {
    const failover = describeFailover(rules, helm ? HELM_WAIT_SECONDS : undefined);
    facts.push(
      ['Allowed regions', describeAllowed(rules)],
      ['Preferred regions', describePreferred(rules)],
      ['Failover', rules.failover?.enabled === false ? failover : `${failover}, if another host can run it`],
      ['Failback', describeFailback(rules)],
    );
    if (helm) {
      facts.push(['With volume claims', rules.discardVolumes ? 'Its volumes are deleted' : 'No failover or drain']);
    }
  }

  return (
    <Stack>
      <Facts facts={facts} />
      {problem && <Notice tone="warning">{problem} The tenant cluster can neither move nor fail over.</Notice>}
      <ErrorNotice error={policies.error} />
    </Stack>
  );
}
