import { VisuallyHidden } from '@mantine/core';
import { MoreMenu } from '@/components/actions';
import { None } from '@/components/Age';
import { Badge } from '@/components/Badge';
import { Card } from '@/components/Page';
import { DataTable, type Column } from '@/components/table/DataTable';
import { sentence } from '@/lib/format';
import { DrainMenuItem } from './DrainDialog';
import { GROUPS, type RegionHealth, type ServerHealth } from './health';
import { formatRoundTrip, roundTrip } from './links';
import classes from './regions.module.css';
import { ServerStatus, StateBadge } from './ServerStatus';
import type { Selection } from './Topology';

const SERVER_COLUMNS: Column<ServerHealth>[] = [
  { id: 'name', header: 'Name', value: ({ name }) => name },
  { id: 'region', header: 'Region', value: ({ region }) => region },
  {
    id: 'status',
    header: 'Status',
    essential: true,
    width: 96,
    value: ({ state }) => state,
    cell: (s) => <ServerStatus server={s} />,
  },
  { id: 'role', header: 'Role', width: 88, value: ({ role }) => role },
  { id: 'leads', header: 'Leads', width: 240, value: ({ leadsAll }) => leadsAll.join(', ') },
  { id: 'lag', header: 'Lag (entries)', width: 110, value: ({ lag }) => lag, cell: (s) => s.lag?.toLocaleString('en') },
  {
    id: 'agents',
    header: 'Agents',
    width: 80,
    wideOnly: true,
    value: ({ server: { status } }) => (status?.online ? (status.agents?.length ?? 0) : undefined),
  },
  { id: 'address', header: 'Peer address', wideOnly: true, value: ({ server }) => peerAddress(server) },
  { id: 'version', header: 'Version', width: 90, value: ({ server }) => server.status?.version },
];

export function peerAddress({ spec, status }: ServerHealth['server']): string | undefined {
  return status?.address || spec?.raft;
}

export function ServersCard({ servers, onSelect }: { servers: ServerHealth[]; onSelect: (to: Selection) => void }) {
  return (
    <Card title="Servers" flush>
      <DataTable
        bare
        label="Servers"
        list={{ items: servers }}
        columns={SERVER_COLUMNS}
        rowKey={({ name }) => name}
        onRowClick={({ name }) => onSelect({ server: name })}
        maxHeight={600}
        empty={null}
      />
    </Card>
  );
}

function RoundTripCell({ from, to }: { from: RegionHealth; to: RegionHealth }) {
  const microseconds = roundTrip(from, to);
  if (microseconds !== undefined) return formatRoundTrip(microseconds);
  const expected = from !== to && from.servers.length > 0 && to.servers.length > 0;
  return expected ? <span style={{ color: 'var(--danger)' }}>No reply</span> : <None />;
}

/** The regions, with a matrix of the round-trip times between them. */
export function RegionsCard({ regions, onSelect }: { regions: RegionHealth[]; onSelect: (to: Selection) => void }) {
  return (
    <Card title="Regions and round-trip times" flush>
      <div className={classes.scroller}>
        <table className={classes.table} aria-label="Regions">
          <thead>
            <tr>
              <th scope="col">Name</th>
              <th scope="col">Status</th>
              <th scope="col">Servers online</th>
              <th scope="col">Coordinator</th>
              {regions.map(({ name }) => (
                <th key={name} scope="col" data-number>
                  <VisuallyHidden>Round trip </VisuallyHidden>to {name}
                </th>
              ))}
              <th scope="col">
                <VisuallyHidden>Actions</VisuallyHidden>
              </th>
            </tr>
          </thead>
          <tbody>
            {regions.map((from) => (
              <tr key={from.name}>
                <th scope="row">
                  <button type="button" onClick={() => onSelect({ region: from.name })}>
                    {from.name}
                  </button>
                </th>
                <td>
                  <StateBadge state={from.state} tone={from.tone} />{' '}
                  {from.region?.spec?.drain && <Badge tone="warning">Drain on</Badge>}
                </td>
                <td>
                  {from.online} of {from.servers.length}
                </td>
                <td>{from.region?.status?.coordinator || <None />}</td>
                {regions.map((to) => (
                  <td key={to.name} data-number>
                    <RoundTripCell from={from} to={to} />
                  </td>
                ))}
                <td data-number>
                  {from.region && (
                    <MoreMenu label={`Actions for region ${from.name}`}>
                      <DrainMenuItem region={from.region} />
                    </MoreMenu>
                  )}
                </td>
              </tr>
            ))}
          </tbody>
        </table>
      </div>
    </Card>
  );
}

const PROGRESS_HEADERS = ['Term', 'Applied index', 'Lag'];

/** A server's progress in each Raft group. */
export function GroupsTable({ server: { server } }: { server: ServerHealth }) {
  const nameOf = (id: number) =>
    sentence(GROUPS[id] ?? '') || server.status?.replicas?.find(({ group }) => group === id)?.name || `Group ${id}`;

  return (
    <table className={classes.table} aria-label="Raft groups">
      <thead>
        <tr>
          <th scope="col">Group</th>
          <th scope="col">State</th>
          {PROGRESS_HEADERS.map((header) => (
            <th key={header} scope="col" data-number>
              {header}
            </th>
          ))}
        </tr>
      </thead>
      <tbody>
        {server.status?.groups?.map(({ group = 0, role, term, appliedIndex, lag }) => (
          <tr key={group}>
            <th scope="row">{nameOf(group)}</th>
            <td>{role}</td>
            {[term, appliedIndex, lag].map((value, index) => (
              <td key={PROGRESS_HEADERS[index]} data-number>
                {value?.toLocaleString('en') ?? <None />}
              </td>
            ))}
          </tr>
        ))}
      </tbody>
    </table>
  );
}
