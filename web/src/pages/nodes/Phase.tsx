import { CircleCheck, CircleDashed, CircleX, Trash2, TriangleAlert, type LucideIcon } from 'lucide-react';
import { Badge, type Tone } from '@/components/Badge';

const STYLES = new Map<string, { tone: Tone; icon?: LucideIcon }>([
  ['Available', { tone: 'success', icon: CircleCheck }],
  ['Active', { tone: 'success', icon: CircleCheck }],
  ['Completed', { tone: 'success', icon: CircleCheck }],
  ['Degraded', { tone: 'warning', icon: TriangleAlert }],
  ['Failed', { tone: 'danger', icon: CircleX }],
  ['Unreadable', { tone: 'danger', icon: CircleX }],
  ['Deleting', { tone: 'warning', icon: Trash2 }],
  ['Draining', { tone: 'warning', icon: Trash2 }],
  ['Releasing', { tone: 'warning', icon: Trash2 }],
  ['Terminating', { tone: 'warning', icon: Trash2 }],
  ['No capacity', { tone: 'warning' }],
  ['All claimed', { tone: 'neutral' }],
  ['Rebooting', { tone: 'warning', icon: TriangleAlert }],
  ['Off', { tone: 'neutral' }],
  ['Ended', { tone: 'neutral' }],
]);

/** The phase of a claim, a provider, a node type, a reservation or a snapshot. */
export function Phase({ phase, hint }: { phase: string; hint?: string }) {
  return (
    <Badge {...(STYLES.get(phase) ?? { tone: 'info', icon: CircleDashed })} hint={hint}>
      {phase}
    </Badge>
  );
}
