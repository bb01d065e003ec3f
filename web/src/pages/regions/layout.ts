import type { RegionHealth, ServerHealth } from './health';
import { regionLinks, type Link } from './links';

/** Sizes of a region's box and its parts, in pixels. */
export const BOX = { width: 236, header: 38, row: 26, padding: 5, footer: 28 };
/** Size of a link's label, in pixels. */
export const LABEL = { width: 62, height: 22 };
/** Most regions that are drawn with all their links. More are drawn around a hub, with only its links. */
export const MAX_MESH_REGIONS = 5;
/** Most rows in a region's box. If there are more servers, the last row counts the others. */
const MAX_ROWS = 6;
const MARGIN = 24;
const MAX_WIDTH = 960;

export interface Point {
  x: number;
  y: number;
}

/** A rectangle, given by its center. */
export interface Rectangle extends Point {
  width: number;
  height: number;
}

export interface RegionBox extends Rectangle {
  region: RegionHealth;
  servers: ServerHealth[];
  /** Number of servers that have no row. */
  omitted: number;
}

export interface Edge extends Link {
  start: Point;
  end: Point;
  label: Rectangle;
}

export interface Layout {
  width: number;
  height: number;
  boxes: RegionBox[];
  edges: Edge[];
  /** The region in the middle, if only its links are drawn. */
  hub?: string;
}

/** A position: a column from -1 (left) to 1 (right), and a row. */
type Slot = [column: number, row: number];

/** The least width and the positions, clockwise, by number of regions. No link crosses a third region's box. */
// oxfmt-ignore
const MESHES: { width: number; slots: Slot[] }[] = [
  { width: 300, slots: [] },
  { width: 300, slots: [[0, 0]] },
  { width: 680, slots: [[-1, 0], [1, 0]] },
  { width: 680, slots: [[0, 0], [1, 1], [-1, 1]] },
  { width: 740, slots: [[-1, 0], [1, 0], [1, 1], [-1, 1]] },
  { width: 820, slots: [[0, 0], [1, 1], [0.62, 2], [-0.62, 2], [-1, 1]] },
];

/** Fractions of a link's length at which its label may sit, in order of preference. */
const LABEL_POSITIONS = [0.5, 0.42, 0.58, 0.34, 0.66, 0.26, 0.74, 0.18, 0.82];

export function overlap(a: Rectangle, b: Rectangle, gap = 0): boolean {
  return Math.abs(a.x - b.x) < (a.width + b.width) / 2 + gap && Math.abs(a.y - b.y) < (a.height + b.height) / 2 + gap;
}

function sizedBox(region: RegionHealth): RegionBox {
  let { servers } = region;
  if (servers.length > MAX_ROWS) {
    const rank = ({ state, leads }: ServerHealth) => {
      if (leads.length > 0) return 0;
      return state === 'Online' ? 2 : 1;
    };
    const notable = new Set(servers.toSorted((a, b) => rank(a) - rank(b)).slice(0, MAX_ROWS - 1));
    servers = servers.filter((server) => notable.has(server));
  }
  const rows = Math.min(Math.max(region.servers.length, 1), MAX_ROWS);
  const height = BOX.header + 2 * BOX.padding + rows * BOX.row + BOX.footer;
  return { region, servers, omitted: region.servers.length - servers.length, x: 0, y: 0, width: BOX.width, height };
}

/** Returns the hub's position in the middle, and those of the others in a column on either side. */
function hubSlots(count: number, hub: number): Slot[] {
  const rows = Math.ceil((count - 1) / 2);
  return Array.from({ length: count }, (_, index): Slot => {
    if (index === hub) return [0, (rows - 1) / 2];
    const position = index > hub ? index - 1 : index;
    return [position % 2 === 0 ? -1 : 1, Math.floor(position / 2)];
  });
}

/** Returns the point at which the line from the center of `from` to the center of `to` leaves `from`. */
function borderPoint(from: Rectangle, to: Point): Point {
  const dx = to.x - from.x;
  const dy = to.y - from.y;
  const scale = Math.min(from.width / 2 / Math.abs(dx), from.height / 2 / Math.abs(dy));
  return { x: from.x + dx * scale, y: from.y + dy * scale };
}

/** Returns the middle of the side of `from` that faces `to`. */
function sidePoint(from: Rectangle, to: Point): Point {
  return { x: from.x + (Math.sign(to.x - from.x) * from.width) / 2, y: from.y };
}

function distanceToLine({ x, y }: Point, { start, end }: Pick<Edge, 'start' | 'end'>): number {
  const dx = end.x - start.x;
  const dy = end.y - start.y;
  const along = Math.min(Math.max(((x - start.x) * dx + (y - start.y) * dy) / (dx * dx + dy * dy), 0), 1);
  return Math.hypot(x - start.x - along * dx, y - start.y - along * dy);
}

/** Puts each label where it covers no box or label and, if possible, no other link, so that its link is evident. */
function withLabels(lines: Omit<Edge, 'label'>[], boxes: Rectangle[]): Edge[] {
  const taken = [...boxes];
  return lines.map((line) => {
    const { start, end } = line;
    const at = (t: number) => ({ ...LABEL, x: start.x + (end.x - start.x) * t, y: start.y + (end.y - start.y) * t });
    const free = LABEL_POSITIONS.map(at).filter((label) => !taken.some((other) => overlap(label, other, 3)));
    const isClear = (label: Point) => lines.every((other) => other === line || distanceToLine(label, other) > 26);
    const label = free.find(isClear) ?? free[0] ?? at(0.5);
    taken.push(label);
    return { ...line, label };
  });
}

/** Arranges the regions and their links. The result is wider than `availableWidth` if they need more space. */
export function layOut(regions: RegionHealth[], availableWidth: number): Layout {
  const mesh = MESHES[regions.length];
  const leading = regions.findIndex(({ leads }) => leads.includes('management'));
  const withServers = regions.findIndex(({ servers }) => servers.length > 0);
  const hubIndex = leading >= 0 ? leading : Math.max(withServers, 0);
  const hub = mesh ? undefined : regions[hubIndex]?.name;
  const slots = mesh?.slots ?? hubSlots(regions.length, hubIndex);

  const width = Math.max(mesh?.width ?? 1040, Math.min(availableWidth, MAX_WIDTH));
  const sized = regions.map(sizedBox);
  const rowHeight = Math.max(0, ...sized.map(({ height }) => height));
  const pitch = rowHeight + (mesh ? 96 : 20);
  const boxes = sized.map((box, index) => {
    const [column, row] = slots[index] ?? [0, 0];
    const x = Math.round(width / 2 + column * (width / 2 - MARGIN - BOX.width / 2));
    return { ...box, x, y: Math.round(MARGIN + rowHeight / 2 + row * pitch) };
  });

  const byName = new Map(boxes.map((box) => [box.region.name, box]));
  const anchor = mesh ? borderPoint : sidePoint;
  const lines = regionLinks(regions).flatMap((link) => {
    const from = byName.get(link.from);
    const to = byName.get(link.to);
    const shown = from && to && (mesh || link.from === hub || link.to === hub);
    return shown ? [{ ...link, start: anchor(from, to), end: anchor(to, from) }] : [];
  });

  // Moving the picture as a whole removes the space above a first row of short boxes.
  const top = Math.min(...boxes.map(({ y, height }) => y - height / 2), MARGIN + rowHeight) - MARGIN;
  for (const point of [...boxes, ...lines.flatMap(({ start, end }) => [start, end])]) point.y -= top;

  const bottom = Math.max(0, ...boxes.map(({ y, height }) => y + height / 2));
  return { width, height: bottom + MARGIN, boxes, edges: withLabels(lines, boxes), hub };
}
