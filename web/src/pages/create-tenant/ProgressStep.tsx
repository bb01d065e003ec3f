import { Group, Loader, Stack, VisuallyHidden } from '@mantine/core';
import { Circle, CircleCheck, CircleX, Plug, TriangleAlert } from 'lucide-react';
import { useObject } from '@/api/live';
import { TENANTS, type Tenant } from '@/api/resources';
import { Age } from '@/components/Age';
import { LinkButton } from '@/components/AppLink';
import { TenantStatus } from '@/components/Badge';
import { CodeBlock } from '@/components/CodeBlock';
import { ObjectEvents } from '@/components/Conditions';
import { Card } from '@/components/Page';
import { ErrorState, Loading } from '@/components/states';
import { sentence } from '@/lib/format';
import { paths } from '@/lib/paths';
import { isUnschedulable, projectNamespace, projectOf, tenantState } from '@/lib/tenant';
import { tenantCommand, tenantPath } from '../tenant/tenant';
import classes from './create.module.css';
import { stagesOf, type Stage } from './progress';

const STAGE_STYLES = {
  done: { tone: 'success', word: 'Done', icon: <CircleCheck size={18} /> },
  active: { tone: 'info', word: 'In progress', icon: <Loader size={16} color="var(--info)" /> },
  blocked: { tone: 'warning', word: 'Blocked', icon: <TriangleAlert size={18} /> },
  failed: { tone: 'danger', word: 'Failed', icon: <CircleX size={18} /> },
  waiting: { tone: 'neutral', word: 'Not started', icon: <Circle size={18} /> },
};

/** The live progress of a tenant cluster that has just been created. */
export function ProgressStep({ project, name }: { project: string; name: string }) {
  const { data: tenant, error } = useObject(TENANTS, name, { namespace: projectNamespace(project) });
  if (!tenant) return error ? <ErrorState error={error} /> : <Loading />;

  const state = tenantState(tenant);
  const phrases = {
    Ready: 'is ready',
    Pending: isUnschedulable(tenant) ? 'cannot be placed' : 'is starting',
    Sleeping: 'is asleep',
    Failed: 'could not start',
    Terminating: 'is being deleted',
    Unknown: 'is in a region that is cut off',
  };
  const title = `${name} ${phrases[state]}`;
  const description = (
    <>
      Created <Age time={tenant.metadata.creationTimestamp} relative />.{' '}
      {state === 'Pending' && 'You can leave this page.'}
    </>
  );

  return (
    <div className={classes.split}>
      <Card
        title={title}
        description={description}
        actions={
          <div role="status">
            <TenantStatus tenant={tenant} />
          </div>
        }
      >
        <Stack>
          <ol className={classes.stages} aria-label="Progress">
            {stagesOf(tenant).map((stage) => (
              <StageItem key={stage.label} {...stage} />
            ))}
          </ol>
          <NextSteps tenant={tenant} />
        </Stack>
      </Card>
      <Card title="Events" flush>
        <ObjectEvents object={tenant} />
      </Card>
    </div>
  );
}

function StageItem({ label, state, message }: Stage) {
  const { tone, word, icon } = STAGE_STYLES[state];
  return (
    <li data-tone={tone} data-state={state}>
      <span aria-hidden>{icon}</span>
      <div>
        <VisuallyHidden>{word}: </VisuallyHidden>
        <strong>{label}</strong>
        {message && sentence(message)}
      </div>
    </li>
  );
}

function NextSteps({ tenant }: { tenant: Tenant }) {
  const isReady = tenantState(tenant) === 'Ready';
  return (
    <>
      {isReady && <CodeBlock label="Connect command" code={tenantCommand('connect', tenant)} />}
      <Group gap="xs">
        {isReady && (
          <LinkButton to={`${tenantPath(tenant)}?dialog=connect`} leftSection={<Plug size={14} />}>
            Connect
          </LinkButton>
        )}
        <LinkButton to={tenantPath(tenant)} variant="default">
          Details
        </LinkButton>
        <LinkButton
          to={paths.newTenant({ project: projectOf(tenant), template: tenant.spec?.templateRef?.name })}
          variant="default"
        >
          Create another
        </LinkButton>
      </Group>
    </>
  );
}
