import { Text } from '@mantine/core';
import { Lock, Moon, Pencil, Plus, ScrollText, Sun, Trash2 } from 'lucide-react';
import { useMemo } from 'react';
import { AUDIT_EVENTS } from '@/api/resources';
import { useCan } from '@/api/session';
import { AppLink } from '@/components/AppLink';
import { Feed, FeedItem } from '@/components/Conditions';
import { EmptyState, ErrorState, Loading } from '@/components/states';
import { collapse, isChangeByPerson, objectPage, sentence, verbOf, type AuditEvent } from './event';
import { useAuditSearch } from './useAuditSearch';

const ICONS = new Map([
  ['create', Plus],
  ['delete', Trash2],
  ['deletecollection', Trash2],
  ['sleep', Moon],
  ['wake', Sun],
]);

/** The latest changes that people made. Put it in a `Card` with `flush`. */
export function RecentActivity({ limit }: { limit: number }) {
  // A denied request would itself be recorded.
  const { allowed, loading } = useCan({ verb: 'list', resource: AUDIT_EVENTS });
  if (allowed) return <Changes limit={limit} />;
  if (loading) return <Loading />;
  return (
    <EmptyState icon={Lock} title="You do not have access to the audit log">
      Ask an administrator if you need it.
    </EmptyState>
  );
}

function Changes({ limit }: { limit: number }) {
  // Repeated changes share a line, so more are needed than there are lines.
  const criteria = useMemo(() => ({ matches: isChangeByPerson, pageSize: 4 * limit }), [limit]);
  const [{ events, searching, error }] = useAuditSearch(criteria);
  const runs = useMemo(() => collapse(events).slice(0, limit), [events, limit]);

  if (runs.length === 0) {
    if (error) return <ErrorState error={error} />;
    if (searching) return <Loading />;
    return (
      <EmptyState icon={ScrollText} title="No recent changes">
        Changes that people make appear here.
      </EmptyState>
    );
  }

  return (
    <Feed>
      {runs.map(({ event, count }) => (
        <FeedItem
          key={event.spec.sequence}
          icon={ICONS.get(verbOf(event)) ?? Pencil}
          tone="neutral"
          title={<Change event={event} />}
          note={count > 1 && `${count} times`}
          time={new Date(event.spec.at).toISOString()}
        />
      ))}
    </Feed>
  );
}

function Change({ event }: { event: AuditEvent }) {
  const { actor, action, object, place } = sentence(event);
  const page = objectPage(event);
  return (
    <>
      {actor}{' '}
      <Text span inherit fw={400}>
        {action}
      </Text>{' '}
      {page && object ? <AppLink to={page}>{object}</AppLink> : object}{' '}
      <Text span inherit fw={400} c="dimmed">
        {place}
      </Text>
    </>
  );
}
