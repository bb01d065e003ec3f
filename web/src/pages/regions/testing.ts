import type { Server } from '@/api/resources';

/**
 * Builds servers for tests from a description such as `eu:Lv us:x`, with one letter for each server of a region:
 * `L` leader, `v` voter, `b` voter that is behind, `x` offline voter, `l` learner.
 */
export function servers(description: string): Server[] {
  const all = description.split(' ').flatMap((word) => {
    const [region = '', letters = ''] = word.split(':');
    return letters.split('').map((letter, index) => ({ region, letter, name: `${region}-${index + 1}` }));
  });
  return all.map(({ region, letter, name }, index): Server => {
    const role = letter === 'l' ? 'Learner' : 'Voter';
    const server = { metadata: { name }, spec: { region, tunnel: `192.0.2.${index + 1}:8445` } };
    if (letter === 'x') return { ...server, status: { online: false, role } };
    const groups = [0, 1].map((group) => ({
      group,
      term: 2,
      role: letter === 'L' ? 'Leader' : 'Follower',
      lag: letter === 'b' && group === 1 ? 5000 : 0,
    }));
    // Offline servers are included, as they are just after a failure.
    const roundTrips = all
      .filter((peer) => peer.name !== name)
      .map((peer) => ({ server: peer.name, microseconds: (peer.region === region ? 400 : 80_000) + index }));
    return { ...server, status: { online: true, role, groups, roundTrips } };
  });
}
