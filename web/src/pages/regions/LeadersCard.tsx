import { Menu } from '@mantine/core';
import { Crown, Pin, PinOff } from 'lucide-react';
import { request } from '@/api/client';
import { apiPath, REGIONS, type Region } from '@/api/resources';
import { patch } from '@/api/write';
import { ActionMenuItem, MoreMenu } from '@/components/actions';
import { Badge } from '@/components/Badge';
import { confirm } from '@/components/ConfirmDialog';
import { Card } from '@/components/Page';
import { command, sentence } from '@/lib/format';
import { GROUPS, type Group, type RegionsSummary } from './health';
import { preferenceChanges, preferredRegion } from './preference';
import classes from './regions.module.css';

function confirmPreference(group: Group, chosen: string | undefined): void {
  confirm({
    title: chosen ? `Keep the ${group} leader in ${chosen}?` : `Clear the preference for the ${group} leader?`,
    body: chosen
      ? `Writes are fastest near the leader. If ${chosen} fails, another region takes over until it recovers.`
      : 'The current leader stays until the next election.',
    action: chosen ? `Prefer ${chosen}` : 'Clear preference',
    cli: command('hanse', 'server', 'leader-preference', chosen ?? '--clear', '--group', group),
    run: async () => {
      for (const { region, groups } of preferenceChanges(await latestRegions(), group, chosen)) {
        const metadata = { resourceVersion: region.metadata.resourceVersion };
        await patch(REGIONS, region, { metadata, spec: { leaderPreference: groups } });
      }
    },
  });
}

/** Reads the regions again, so that repeating a change that failed halfway or met a conflict succeeds. */
async function latestRegions(): Promise<Region[]> {
  return (await request<{ items: Region[] }>(apiPath(REGIONS))).items;
}

/** The leader of each Raft group, and the region in which it should be. */
export function LeadersCard({ summary }: { summary: RegionsSummary }) {
  const regions = summary.regions.flatMap(({ region }) => region ?? []);
  return (
    <Card title="Raft leaders" flush>
      <ul className={classes.leaders}>
        {GROUPS.map((group, id) => {
          const leader = summary.leaders[group];
          const term = leader?.server.status?.groups?.find((progress) => (progress.group ?? 0) === id)?.term;
          const preferred = preferredRegion(regions, group);
          return (
            <li key={group}>
              <div>
                <strong>{sentence(group)}</strong>
                <div className={classes.note}>
                  {term !== undefined && `Term ${term} · `}
                  {preferred ? `Prefers ${preferred}` : 'Any region'}
                </div>
              </div>
              <Badge tone={leader ? 'info' : 'danger'} icon={leader && Crown}>
                {leader?.name ?? 'No leader'}
              </Badge>
              <MoreMenu label={`Choose the region of the ${group} leader`}>
                <PreferenceItems summary={summary} group={group} preferred={preferred} />
              </MoreMenu>
            </li>
          );
        })}
      </ul>
    </Card>
  );
}

function PreferenceItems({ summary, group, preferred }: { summary: RegionsSummary; group: Group; preferred?: string }) {
  const requires = { verb: 'patch', resource: REGIONS };
  return (
    <>
      {summary.regions.map(({ name, servers }) => (
        <ActionMenuItem
          key={name}
          icon={Pin}
          requires={requires}
          disabledReason={
            name === preferred
              ? 'This region is already preferred.'
              : !servers.some(({ role }) => role === 'Voter') && 'This region has no voting server.'
          }
          onClick={() => confirmPreference(group, name)}
        >
          Prefer {name}
        </ActionMenuItem>
      ))}
      <Menu.Divider />
      <ActionMenuItem
        icon={PinOff}
        requires={requires}
        disabledReason={!preferred && 'No region is preferred.'}
        onClick={() => confirmPreference(group, undefined)}
      >
        Clear preference
      </ActionMenuItem>
    </>
  );
}
