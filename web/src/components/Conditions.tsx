import { CircleCheck, CircleDashed, Info, TriangleAlert, type LucideIcon } from 'lucide-react';
import type { ReactNode } from 'react';
import { useList } from '@/api/live';
import { EVENTS, type KubeObject } from '@/api/resources';
import { plural, sentence } from '@/lib/format';
import { Age } from './Age';
import type { Tone } from './Badge';
import classes from './components.module.css';
import { Prose } from './Prose';
import { EmptyState, ErrorState, Loading } from './states';

const MAX_EVENTS = 50;

interface FeedItemProps {
  icon: LucideIcon;
  tone: Tone;
  title: ReactNode;
  /** Short text after the title. */
  note?: ReactNode;
  time?: string | null;
  children?: ReactNode;
}

/** A list of `FeedItem`s. Put it in a `Card` with `flush`. */
export function Feed({ children }: { children: ReactNode }) {
  return <ul className={classes.feed}>{children}</ul>;
}

export function FeedItem({ icon: Icon, tone, title, note, time, children }: FeedItemProps) {
  return (
    <li data-tone={tone}>
      <Icon size={15} aria-hidden />
      <div>
        <span className={classes.feedTitle}>{title}</span> {note && <span className={classes.feedNote}>{note}</span>}
        {children && (
          <div className={classes.description}>
            <Prose text={children} />
          </div>
        )}
      </div>
      {time && <Age time={time} relative />}
    </li>
  );
}

/** A line that unfolds to a `Feed`. */
export function Folded({ summary, open, children }: { summary: string; open?: boolean; children: ReactNode }) {
  return (
    <details className={classes.folded} open={open}>
      <summary>{summary}</summary>
      {children}
    </details>
  );
}

interface Condition {
  type?: string;
  status?: string;
  reason?: string;
  message?: string;
  lastTransitionTime?: string | null;
}

const CONDITION_ICONS = { warning: TriangleAlert, neutral: CircleDashed, success: CircleCheck };
type ConditionTone = keyof typeof CONDITION_ICONS;

interface ConditionsProps {
  conditions?: Condition[];
  /** Returns the tone of a condition whose status alone misleads, such as one that is expected to be false. */
  toneOf?: (condition: Condition) => ConditionTone | undefined;
  /** Folds the conditions that are met, or that `toneOf` calls neutral, into one line. */
  folded?: boolean;
}

function toneOfStatus(status: string | undefined): 'success' | 'warning' | 'neutral' {
  if (status === 'True') return 'success';
  if (status === 'False') return 'warning';
  return 'neutral';
}

/** The conditions of an object, with those that are not met first. */
export function Conditions({ conditions = [], toneOf, folded }: ConditionsProps) {
  if (conditions.length === 0) return <EmptyState title="No conditions yet" />;

  const toned = conditions.map((condition) => {
    const given = toneOf?.(condition);
    const tone = given ?? toneOfStatus(condition.status);
    return { ...condition, tone, isFolded: Boolean(folded) && (tone === 'success' || given === 'neutral') };
  });
  const order = Object.keys(CONDITION_ICONS);
  const sorted = toned.toSorted((a, b) => order.indexOf(a.tone) - order.indexOf(b.tone));
  const quiet = sorted.filter(({ isFolded }) => isFolded);

  const feed = (shown: typeof sorted) =>
    shown.length > 0 && (
      <Feed>
        {shown.map(({ type, status, reason, message, lastTransitionTime, tone }) => (
          <FeedItem
            key={type}
            icon={CONDITION_ICONS[tone]}
            tone={tone}
            title={type}
            note={[status, reason].filter(Boolean).join(' · ')}
            time={lastTransitionTime}
          >
            {message && sentence(message)}
          </FeedItem>
        ))}
      </Feed>
    );

  return (
    <>
      {feed(sorted.filter(({ isFolded }) => !isFolded))}
      {quiet.length > 0 && (
        <Folded summary={`${plural(quiet.length, 'condition needs', 'conditions need')} no attention`}>
          {feed(quiet)}
        </Folded>
      )}
    </>
  );
}

/** The latest Kubernetes events about an object of the management API. */
export function ObjectEvents({ object: { metadata } }: { object: KubeObject }) {
  const query = { fieldSelector: `involvedObject.uid=${metadata.uid}` };
  const { items, loading, error } = useList(EVENTS, { namespace: metadata.namespace, query });
  if (loading) return <Loading />;
  if (error) return <ErrorState error={error} />;
  if (items.length === 0) return <EmptyState title="No recent events">Events are kept for one hour.</EmptyState>;

  const latest = items.toSorted((a, b) => Number(b.metadata.resourceVersion) - Number(a.metadata.resourceVersion));
  return (
    <Feed>
      {latest.slice(0, MAX_EVENTS).map((event) => (
        <FeedItem
          key={event.metadata.uid}
          icon={event.type === 'Warning' ? TriangleAlert : Info}
          tone={event.type === 'Warning' ? 'warning' : 'neutral'}
          title={event.reason}
          note={(event.count ?? 1) > 1 && `${event.count} times`}
          time={event.lastTimestamp ?? event.metadata.creationTimestamp}
        >
          {sentence(event.message ?? '')}
        </FeedItem>
      ))}
    </Feed>
  );
}
