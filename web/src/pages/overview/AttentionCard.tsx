import { CircleAlert, CircleCheck, Info, TriangleAlert } from 'lucide-react';
import { objectKey, type Tenant } from '@/api/resources';
import { useNow } from '@/components/Age';
import { AppLink } from '@/components/AppLink';
import { TenantStatus } from '@/components/Badge';
import { Feed, FeedItem } from '@/components/Conditions';
import { Card } from '@/components/Page';
import { Prose } from '@/components/Prose';
import { ErrorState, Loading } from '@/components/states';
import { plural } from '@/lib/format';
import { paths } from '@/lib/paths';
import { projectOf, tenantState } from '@/lib/tenant';
import { findProblems, type Fleet } from './attention';
import classes from './overview.module.css';
import type { Problem } from './problem';

/** Most tenant clusters that one problem names. */
const MAX_AFFECTED = 8;
const ICONS = { danger: CircleAlert, warning: TriangleAlert, info: Info };

/** What needs attention. A list that could not be loaded does not hide what the others report. */
export function AttentionCard({ fleet, loading, error }: { fleet: Fleet; loading: boolean; error?: Error }) {
  const problems = findProblems(fleet, useNow());
  const isCalm = problems.length === 0 && !loading && !error;

  return (
    <Card title="Needs attention" flush>
      <Feed>
        {problems.map((problem) => (
          <Item key={[problem.to, problem.title, problem.detail, problem.next].join('/')} problem={problem} />
        ))}
        {isCalm && <FeedItem icon={CircleCheck} tone="success" title="Nothing needs attention" />}
      </Feed>
      {loading && <Loading />}
      {error && <ErrorState error={error} />}
    </Card>
  );
}

function Item({ problem: { tone, title, detail, next, affected = [], to, since } }: { problem: Problem }) {
  const link = (
    <AppLink to={to} c="inherit" inherit>
      {title}
    </AppLink>
  );
  return (
    <FeedItem icon={ICONS[tone]} tone={tone} time={since} title={link}>
      <Prose text={detail} />
      {affected.length > 0 && <Affected tenants={affected} />}
      {next && (
        <div>
          <strong className={classes.label}>Next step:</strong> <Prose text={next} />
        </div>
      )}
    </FeedItem>
  );
}

/** Names tenant clusters with their states, first those that should serve and do not. */
function Affected({ tenants }: { tenants: readonly Tenant[] }) {
  const isFine = (tenant: Tenant) => ['Ready', 'Sleeping'].includes(tenantState(tenant));
  const named = [...tenants.filter((tenant) => !isFine(tenant)), ...tenants.filter(isFine)].slice(0, MAX_AFFECTED);

  return (
    <div className={classes.affected}>
      <strong className={classes.label}>Affects {plural(tenants.length, 'tenant cluster')}:</strong>
      {named.map((tenant) => (
        <span key={objectKey(tenant)}>
          <AppLink to={paths.tenant(projectOf(tenant), tenant.metadata.name)} underline="always" inherit>
            {projectOf(tenant)}/{tenant.metadata.name}
          </AppLink>
          <TenantStatus tenant={tenant} />
        </span>
      ))}
      {tenants.length > named.length && <span>and {(tenants.length - named.length).toLocaleString('en')} more</span>}
    </div>
  );
}
