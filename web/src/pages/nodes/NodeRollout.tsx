import { CircleDashed, TriangleAlert } from 'lucide-react';
import { useObject } from '@/api/live';
import type { Tenant } from '@/api/resources';
import { Feed, FeedItem } from '@/components/Conditions';
import { Card } from '@/components/Page';
import { sentence } from '@/lib/format';
import { NODE_POOL_SETS } from './kinds';

/** Number of outdated nodes that are listed. Those that have failed or are being replaced come first. */
const MAX_SHOWN = 10;

/** The progress of the replacement of a tenant cluster's outdated nodes, if it has any. */
export function NodeRollout({ tenant }: { tenant: Tenant }) {
  const { name, namespace } = tenant.metadata;
  const { data } = useObject(NODE_POOL_SETS, name, { namespace });
  const { nodes = 0, current = 0, outdated = [] } = data?.status?.rollout ?? {};
  if (outdated.length === 0) return null;

  return (
    <Card title={`${current} of ${nodes} nodes are current`} flush>
      <Feed>
        {outdated.slice(0, MAX_SHOWN).map(({ node, state, cause = '', message = '' }) => {
          const needsAttention = state === 'Failed' || state === 'Blocked';
          return (
            <FeedItem
              key={node}
              icon={needsAttention ? TriangleAlert : CircleDashed}
              tone={needsAttention ? 'warning' : 'neutral'}
              title={state === 'WaitingForJobs' ? 'Waiting for jobs' : state}
              note={node}
            >
              {[sentence(cause), sentence(message)].filter(Boolean).join('. ')}
            </FeedItem>
          );
        })}
      </Feed>
    </Card>
  );
}
