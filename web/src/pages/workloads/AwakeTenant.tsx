import { CircleDashed, Lock, Moon, Sun } from 'lucide-react';
import { useState, type ReactNode } from 'react';
import type { Tenant } from '@/api/resources';
import { useCan, type Action } from '@/api/session';
import { ActionButton } from '@/components/actions';
import { Card } from '@/components/Page';
import { EmptyState, Loading } from '@/components/states';
import { sentence } from '@/lib/format';
import { tenantState, waitingFor } from '@/lib/tenant';
import { wakeTenant } from '../tenant/actions';
import { tenantAction } from '../tenant/tenant';

interface Props {
  tenant: Tenant;
  /** What the children show, such as "workloads". */
  subject: string;
  requires: Action;
  /** If true, the children are also shown while the tenant cluster starts, or after it has failed. */
  beforeReady?: boolean;
  children: ReactNode;
}

/** Renders its children only if the tenant cluster can respond, so that they send no requests to a sleeping one. */
export function AwakeTenant({ tenant, subject, requires, beforeReady, children }: Props) {
  const permission = useCan(requires);
  const state = tenantState(tenant);

  // A failed health check makes a running tenant cluster "Pending" for a moment. That must not end an open shell.
  const [wasUp, setWasUp] = useState(false);
  const isUp = state === 'Ready' || (state === 'Pending' && wasUp);
  if (isUp !== wasUp) setWasUp(isUp);

  if (permission.loading) return <Loading />;
  if (permission.allowed && (isUp || (beforeReady && state !== 'Sleeping'))) return children;

  if (!permission.allowed) {
    return (
      <Card>
        <EmptyState icon={Lock} title={`You do not have access to the ${subject}`}>
          Ask the owner of this tenant cluster to share it with you.
        </EmptyState>
      </Card>
    );
  }

  if (state === 'Sleeping') {
    const wake = (
      <ActionButton
        variant="default"
        icon={Sun}
        requires={tenantAction('patch', tenant)}
        onClick={() => wakeTenant(tenant)}
      >
        Wake up to see {subject}
      </ActionButton>
    );
    return (
      <Card>
        <EmptyState icon={Moon} title="This tenant cluster is asleep" action={wake}>
          Its control plane is stopped. Opening this page does not wake it.
        </EmptyState>
      </Card>
    );
  }

  const title = state === 'Unknown' ? 'This tenant cluster cannot be reached' : 'This tenant cluster is not running';
  return (
    <Card>
      <EmptyState icon={CircleDashed} title={title}>
        {sentence(waitingFor(tenant) ?? state).replace(/\.?$/, '.')} Its {subject} are shown while it runs.
      </EmptyState>
    </Card>
  );
}
