import { Tooltip } from '@mantine/core';
import {
  CircleCheck,
  CircleDashed,
  CircleX,
  FlaskConical,
  Moon,
  Trash2,
  TriangleAlert,
  Unplug,
  type LucideIcon,
} from 'lucide-react';
import type { ReactNode } from 'react';
import type { Tenant } from '@/api/resources';
import { cutOffSince, sentence } from '@/lib/format';
import { isSimulated, shownState, waitingFor, type ShownState } from '@/lib/tenant';
import classes from './components.module.css';

export type Tone = 'success' | 'warning' | 'danger' | 'info' | 'neutral';

interface BadgeProps {
  tone?: Tone;
  icon?: LucideIcon;
  /** Explanation that appears on hover. */
  hint?: string;
  children: ReactNode;
}

/** A status or a tag. Use it instead of Mantine's badge, whose colors lack contrast. */
export function Badge({ tone = 'neutral', icon: Icon, hint, children }: BadgeProps) {
  const badge = (
    <span className={classes.badge} data-tone={tone}>
      {Icon && <Icon size={12} aria-hidden />}
      {children}
    </span>
  );
  return hint ? <Tooltip label={sentence(hint)}>{badge}</Tooltip> : badge;
}

export const TENANT_STATE_STYLES: Record<ShownState, { tone: Tone; icon: LucideIcon }> = {
  Ready: { tone: 'success', icon: CircleCheck },
  Degraded: { tone: 'warning', icon: TriangleAlert },
  Pending: { tone: 'info', icon: CircleDashed },
  Unschedulable: { tone: 'warning', icon: TriangleAlert },
  Sleeping: { tone: 'neutral', icon: Moon },
  Failed: { tone: 'danger', icon: CircleX },
  Terminating: { tone: 'warning', icon: Trash2 },
  Unknown: { tone: 'warning', icon: Unplug },
};

export function TenantStatus({ tenant }: { tenant: Tenant }) {
  const state = shownState(tenant);
  const { region, cutOffSince: time } = tenant.status?.store ?? {};
  if (time) {
    return (
      <Badge tone="warning" icon={Unplug} hint={`Region ${region} is ${cutOffSince(time)}.`}>
        {state}
      </Badge>
    );
  }
  return (
    <Badge {...TENANT_STATE_STYLES[state]} hint={state === 'Ready' ? undefined : waitingFor(tenant)}>
      {state}
      {isSimulated(tenant) && (
        <span role="img" title="Simulated nodes" style={{ display: 'flex' }}>
          <FlaskConical size={12} aria-hidden />
        </span>
      )}
    </Badge>
  );
}
