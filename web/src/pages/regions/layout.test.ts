import { expect, test } from 'vitest';
import { summarizeRegions } from './health';
import { layOut, overlap, type Edge, type Rectangle } from './layout';
import { servers } from './testing';

const regionsOf = (description: string) => summarizeRegions(servers(description)).regions;

function crosses({ start, end }: Edge, box: Rectangle): boolean {
  return Array.from({ length: 101 }, (_, step) => step / 100).some((t) =>
    overlap({ x: start.x + (end.x - start.x) * t, y: start.y + (end.y - start.y) * t, width: 0, height: 0 }, box),
  );
}

const CASES: [description: string, links: number][] = [
  ['a:L', 0],
  ['a:Lvv', 0],
  ['a:Lv b:v', 1],
  ['a:v b:L c:v', 3],
  ['a:x b:L c:v', 3],
  ['a:v b:Lvvvv c:vv', 3],
  ['a:v b:L c:v d:v', 6],
  ['a:vvv b:L c:x d:vv', 6],
  ['a:v b:v c:L d:v e:v', 10],
  ['a:vvv b:xxx c:Lvv d:vvv e:vvv', 10],
  ['a:v b:vvvvvvvv c:L d:vvvvvv e:v', 10],
  ['a:vvvvvv b:vvvvvv c:Lvvvvv d:vvvvvv e:vvvvvv', 10],
  ['a:v b:v c:L d:v e:x f:v', 5],
  ['a:v b:vv c:v d:v e:Lvv f:v g:v h:v i:l', 8],
];

test.each(CASES.flatMap((row) => [0, 760, 1500].map((width) => [...row, width] as const)))(
  '%s has %i links, and nothing overlaps at a width of %i',
  (description, links, availableWidth) => {
    const { width, height, boxes, edges } = layOut(regionsOf(description), availableWidth);
    expect([boxes.length, edges.length]).toEqual([description.split(' ').length, links]);
    const shapes = [...boxes, ...edges.map(({ label }) => label)];
    for (const [index, shape] of shapes.entries()) {
      expect(Math.abs(shape.x - width / 2) + shape.width / 2).toBeLessThan(width / 2);
      expect(Math.abs(shape.y - height / 2) + shape.height / 2).toBeLessThan(height / 2);
      expect(shapes.slice(index + 1).filter((other) => overlap(shape, other))).toEqual([]);
    }
    for (const edge of edges) {
      const others = boxes.filter(({ region }) => region.name !== edge.from && region.name !== edge.to);
      expect(others.filter((box) => crosses(edge, box)).map(({ region }) => region.name)).toEqual([]);
    }
  },
);

test('a failure and the election after it move no region', () => {
  const positions = (description: string) => layOut(regionsOf(description), 900).boxes.map(({ x, y }) => [x, y]);
  expect(positions('a:xx b:Lv c:v')).toEqual(positions('a:Lv b:vv c:v'));
});

test("many regions are drawn around the leader's", () => {
  const { hub, edges } = layOut(regionsOf('a:v b:v c:v d:L e:v f:v g:v'), 900);
  expect(hub).toBe('d');
  expect(edges.filter(({ from, to }) => from !== 'd' && to !== 'd')).toEqual([]);
});

test('a region with many servers shows its leader and those with a problem', () => {
  const [box] = layOut(regionsOf('a:vvvvvvxbL'), 900).boxes;
  expect(box?.servers.map(({ name }) => name)).toEqual(['a-1', 'a-2', 'a-7', 'a-8', 'a-9']);
  expect(box?.omitted).toBe(4);
});
