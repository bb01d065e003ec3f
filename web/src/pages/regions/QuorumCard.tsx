import { Card } from '@/components/Page';
import { plural } from '@/lib/format';
import type { RegionsSummary } from './health';
import classes from './regions.module.css';

/** The votes that a write needs, and how many more failures they allow. */
export function QuorumCard({ summary: { quorum, servers, regions } }: { summary: RegionsSummary }) {
  const voters = servers.filter(({ role }) => role === 'Voter');
  const online = voters.filter(({ state }) => state !== 'Offline');
  const offline = voters.filter(({ state }) => state === 'Offline');
  const ordered = [...online, ...offline];

  const margins = [
    { noun: 'server', count: quorum.serverFailures },
    { noun: 'region', count: quorum.regionFailures },
  ];
  const tone = (margin: number) => {
    if (!quorum.held) return 'danger';
    return margin > 0 ? 'success' : 'warning';
  };

  return (
    <Card title="Quorum">
      <div className={classes.margins}>
        {margins.map(({ noun, count }) => (
          <p key={noun} data-tone={tone(count)}>
            <strong>{count}</strong> more {count === 1 ? noun : `${noun}s`} can fail
          </p>
        ))}
      </div>
      <div className={classes.votes} aria-hidden>
        {ordered.map(({ name, state }, index) => (
          <span
            key={name}
            title={name}
            data-tone={state === 'Offline' ? 'danger' : 'success'}
            data-last-needed={(index === quorum.needed - 1 && index < ordered.length - 1) || undefined}
          />
        ))}
      </div>
      <p className={classes.note}>
        {quorum.online} of {plural(quorum.voters, 'voter')} online. A write needs {quorum.needed}. Regional store groups
        have their own quorums.
        {quorum.held && quorum.regionFailures === 0 && ` ${advice(quorum.online < quorum.voters, regions.length)}`}
      </p>
    </Card>
  );
}

function advice(hasOfflineVoters: boolean, regions: number): string {
  if (hasOfflineVoters) return 'Restore the offline servers before you restart another.';
  return regions < 3
    ? 'It takes three regions to survive the loss of one.'
    : 'To survive the loss of any region, spread the voters evenly.';
}
