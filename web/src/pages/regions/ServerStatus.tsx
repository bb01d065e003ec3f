import { CircleCheck, CircleDashed, CircleX, TriangleAlert, type LucideIcon } from 'lucide-react';
import { Badge, type Tone } from '@/components/Badge';
import type { ServerHealth } from './health';

export const SERVER_TONES: Record<ServerHealth['state'], Tone> = {
  Online: 'success',
  Behind: 'warning',
  Offline: 'danger',
};

const ICONS: Record<Tone, LucideIcon> = {
  success: CircleCheck,
  warning: TriangleAlert,
  danger: CircleX,
  info: CircleDashed,
  neutral: CircleDashed,
};

/** The state of a region, a connected cluster or the installation. */
export function StateBadge({ state, tone, hint }: { state: string; tone: Tone; hint?: string }) {
  return (
    <Badge tone={tone} icon={ICONS[tone]} hint={hint}>
      {state}
    </Badge>
  );
}

export function ServerStatus({ server: { state } }: { server: ServerHealth }) {
  return <StateBadge state={state} tone={SERVER_TONES[state]} />;
}
