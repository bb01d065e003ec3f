import { useElementSize } from '@mantine/hooks';
import { Crown } from 'lucide-react';
import { useState, type MouseEvent } from 'react';
import type { Cluster } from '@/api/resources';
import { plural } from '@/lib/format';
import { clustersIn } from '../clusters/cluster';
import { GROUPS, type RegionsSummary, type ServerHealth } from './health';
import { BOX, layOut, type Edge, type RegionBox } from './layout';
import { formatRoundTrip, roundTrip } from './links';
import classes from './regions.module.css';
import { SERVER_TONES } from './ServerStatus';

const INSET = 12;
const compact = new Intl.NumberFormat('en', { notation: 'compact' });

/** The region or server whose details are open. */
export type Selection = { region: string } | { server: string };

interface TopologyProps {
  summary: RegionsSummary;
  /** Unset if the user may not list them. */
  clusters?: Cluster[];
  onSelect: (selection: Selection) => void;
}

/** SVG text has no ellipsis of its own. */
function shorten(text: string, length: number): string {
  return text.length > length ? `${text.slice(0, length - 1)}…` : text;
}

/** The picture of the regions. The page's tables have the same content, for keyboards and screen readers. */
export function Topology({ summary, clusters, onSelect }: TopologyProps) {
  const { ref, width: availableWidth } = useElementSize();
  const [hovered, setHovered] = useState<string>();

  const { width, height, boxes, edges, hub } = layOut(summary.regions, availableWidth);
  const leading = new Set(Object.values(summary.leaders).map(({ region }) => region));
  const edgeKind = ({ from, to, microseconds }: Edge) => {
    if (microseconds === undefined) return 'broken';
    return leading.has(from) || leading.has(to) ? 'leader' : undefined;
  };
  const edgeProps = (edge: Edge) => ({
    className: classes.edge,
    'data-kind': edgeKind(edge),
    'data-faded': (hovered !== undefined && hovered !== edge.from && hovered !== edge.to) || undefined,
  });

  const counts = `${plural(boxes.length, 'region')} with ${plural(summary.servers.length, 'server')}`;
  return (
    <div className={classes.topology}>
      <div ref={ref} className={classes.canvas}>
        <svg
          role="img"
          aria-label={`${counts}. ${summary.headline} The tables below have the details.`}
          viewBox={`0 0 ${width} ${height}`}
          style={{ maxWidth: width }}
        >
          {edges.map((edge) => (
            <g key={`${edge.from}/${edge.to}`} {...edgeProps(edge)}>
              <line x1={edge.start.x} y1={edge.start.y} x2={edge.end.x} y2={edge.end.y} />
            </g>
          ))}
          {boxes.map((box) => (
            <g
              key={box.region.name}
              onMouseEnter={() => setHovered(box.region.name)}
              onMouseLeave={() => setHovered(undefined)}
            >
              <RegionShape box={box} clusters={clusters && clustersIn(clusters, box.region.name)} onSelect={onSelect} />
            </g>
          ))}
          {edges.map((edge) => (
            <g key={`${edge.from}/${edge.to}`} {...edgeProps(edge)}>
              <EdgeLabel edge={edge} />
            </g>
          ))}
        </svg>
      </div>
      <Legend hub={hub} hasLinks={edges.length > 0} />
    </div>
  );
}

function EdgeLabel({ edge: { start, end, label, microseconds } }: { edge: Edge }) {
  const { x, y, width, height } = label;
  return (
    <>
      <circle cx={start.x} cy={start.y} r={3} />
      <circle cx={end.x} cy={end.y} r={3} />
      <rect x={x - width / 2} y={y - height / 2} width={width} height={height} rx={height / 2} />
      <text x={x} y={y} textAnchor="middle">
        {microseconds === undefined ? 'No reply' : formatRoundTrip(microseconds)}
      </text>
    </>
  );
}

function RegionShape({ box, clusters, onSelect }: { box: RegionBox } & Pick<TopologyProps, 'clusters' | 'onSelect'>) {
  const { region, servers, omitted, width, height } = box;
  const rowTop = (index: number) => BOX.header + BOX.padding + index * BOX.row;
  const footer = height - BOX.footer;
  const title = region.region?.spec?.displayName || region.name;
  const inside = roundTrip(region, region);

  return (
    <g
      className={classes.region}
      data-tone={region.tone}
      data-leads={region.leads.length > 0 || undefined}
      transform={`translate(${box.x - width / 2} ${box.y - height / 2})`}
      onClick={() => onSelect({ region: region.name })}
    >
      <title>{`Region ${region.name}`}</title>
      <rect className={classes.regionFrame} width={width} height={height} rx={10} />
      <text className={classes.regionName} x={INSET} y={BOX.header / 2}>
        {shorten(title, 18)}
      </text>
      <text className={classes.toned} x={width - INSET} y={BOX.header / 2} textAnchor="end">
        {region.state}
      </text>
      <path className={classes.rule} d={`M1 ${BOX.header}H${width - 1}M1 ${footer}H${width - 1}`} />
      {servers.map((server, index) => (
        <ServerRow key={server.name} server={server} top={rowTop(index)} onSelect={onSelect} />
      ))}
      {(omitted > 0 || servers.length === 0) && (
        <text className={classes.muted} x={INSET} y={rowTop(servers.length) + BOX.row / 2}>
          {omitted > 0 ? plural(omitted, 'more server') : 'Coordinated from another region'}
        </text>
      )}
      <text className={classes.muted} x={INSET} y={footer + BOX.footer / 2}>
        {clusters ? describeClusters(clusters) : plural(region.servers.length, 'server')}
      </text>
      {inside !== undefined && (
        <text className={classes.muted} x={width - INSET} y={footer + BOX.footer / 2} textAnchor="end">
          {formatRoundTrip(inside)} within
        </text>
      )}
    </g>
  );
}

function describeClusters(clusters: Cluster[]): string {
  const online = clusters.filter(({ status }) => status?.online).length;
  if (clusters.length === 0) return 'No clusters';
  return online === clusters.length
    ? plural(online, 'cluster')
    : `${online} of ${plural(clusters.length, 'cluster')} up`;
}

function describeServer({ state, role, leads, lag }: ServerHealth): string {
  if (state === 'Offline') return 'Offline';
  if (leads.length === GROUPS.length) return 'Leader';
  if (leads.length > 0 && state === 'Online') return `Leads ${leads[0]}`;
  if (role === 'None') return 'Not a member';
  return `${role === 'Voter' ? '' : `${role} · `}lag ${lag === undefined ? 'unknown' : compact.format(lag)}`;
}

function ServerRow({ server, top, onSelect }: { server: ServerHealth; top: number } & Pick<TopologyProps, 'onSelect'>) {
  const middle = BOX.row / 2;
  const leads = server.leads.length > 0;
  const note = describeServer(server);

  const select = (event: MouseEvent) => {
    event.stopPropagation();
    onSelect({ server: server.name });
  };

  return (
    <g
      className={classes.server}
      data-tone={leads && server.state === 'Online' ? 'info' : SERVER_TONES[server.state]}
      data-leads={leads || undefined}
      transform={`translate(0 ${top})`}
      onClick={select}
    >
      <title>{`Server ${server.name}`}</title>
      <rect x={BOX.padding} y={1} width={BOX.width - 2 * BOX.padding} height={BOX.row - 2} rx={5} />
      {leads ? (
        <Crown x={INSET - 1} y={middle - 7} size={13} />
      ) : (
        <circle cx={INSET + 5.5} cy={middle} r={3.5} data-votes={server.role === 'Voter' || undefined} />
      )}
      <text x={INSET + 18} y={middle}>
        {shorten(server.name, Math.floor(26 - note.length * 0.85))}
      </text>
      <text
        className={leads || server.state !== 'Online' ? classes.toned : classes.muted}
        x={BOX.width - INSET}
        y={middle}
        textAnchor="end"
      >
        {note}
      </text>
    </g>
  );
}

function Legend({ hub, hasLinks }: { hub?: string; hasLinks: boolean }) {
  return (
    <ul className={classes.legend} aria-hidden>
      <li>
        <Crown size={13} color="var(--info)" /> Raft leader
      </li>
      <li>
        <i data-key="voter" /> Voter
      </li>
      <li>
        <i data-key="learner" /> Learner
      </li>
      {hasLinks && (
        <li>
          <i data-key="leader" /> Replication from a leader
        </li>
      )}
      <li>
        {hasLinks && `Times are round trips${hub ? ` from ${hub}` : ''}. `}
        Lag is in log entries.
      </li>
    </ul>
  );
}
