import { afterEach, expect, test, vi } from 'vitest';
import { readText } from './client';
import { Collection } from './collection';

const object = (name: string, resourceVersion: string) => ({ metadata: { name, resourceVersion } });
const list = (resourceVersion: string, items: unknown[], next?: string) =>
  Response.json({ metadata: { resourceVersion, continue: next }, items });
const events = (...lines: [string, unknown][]) =>
  new Response(lines.map(([type, value]) => `${JSON.stringify({ type, object: value })}\n`).join(''));
const failure = (status: number) => Response.json({ message: `status ${status}` }, { status });
const openWatch = () => new Response(new ReadableStream());

let collection: Collection<ReturnType<typeof object>>;
afterEach(() => collection.stop());

/** Starts a collection whose requests get these responses in order, and then none. Returns the requested URLs. */
function start(responses: Response[], objectPath?: string, table?: boolean): string[] {
  const urls: string[] = [];
  vi.stubGlobal('fetch', (url: string) => {
    urls.push(url);
    return responses.shift() ?? new Promise(() => undefined);
  });
  collection = new Collection({ path: '/things', query: {}, objectPath, table });
  collection.restart();
  return urls;
}

const names = () => collection.state.get().items.map((item) => item.metadata.name);

test('a watch continues after all pages of the list, and resumes from the last event', async () => {
  const urls = start([
    list('5', [object('a', '1')], 'next'),
    list('5', [object('b', '2')]),
    events(['DELETED', object('a', '6')], ['ADDED', object('c', '7')], ['BOOKMARK', object('', '9')]),
  ]);
  await expect.poll(() => urls.length).toBe(4);
  await expect.poll(names).toEqual(['b', 'c']);
  expect(urls[1]).toContain('continue=next');
  expect(urls[2]).toContain('resourceVersion=5');
  expect(urls[3]).toContain('resourceVersion=9');
});

test('an expired watch is followed by a new list', async () => {
  start([list('5', [object('a', '1')]), events(['ERROR', { code: 410 }]), list('9', [object('b', '8')])]);
  await expect.poll(names).toEqual(['b']);
});

test('objects are marked stale until the watch is back', async () => {
  const responses = [list('5', [object('a', '1')]), failure(503)];
  start(responses);
  await expect.poll(() => collection.state.get().stale).toBe(true);
  expect(names()).toEqual(['a']);
  responses.push(openWatch());
  collection.restart();
  await expect.poll(() => collection.state.get().stale).toBe(false);
});

test('objects are dropped when access is lost', async () => {
  start([list('5', [object('a', '1')]), failure(403), failure(403)]);
  await expect.poll(() => collection.state.get().error?.code).toBe(403);
  expect(names()).toEqual([]);
});

test('an object that may not be listed is read directly', async () => {
  const urls = start([failure(403), Response.json(object('a', '1'))], '/things/a');
  await expect.poll(names).toEqual(['a']);
  expect(urls.at(-1)).toBe('/things/a');
});

test('items without a name are ignored', async () => {
  start([list('5', [null, 7, { metadata: { name: {} } }, object('a', '1')])]);
  await expect.poll(names).toEqual(['a']);
});

test('the rows of a table keep their columns, which later watch events leave out', async () => {
  const table = (name: string, resourceVersion: string, columnDefinitions?: unknown[]) => ({
    kind: 'Table',
    metadata: { resourceVersion },
    columnDefinitions,
    rows: [{ cells: [name], object: object(name, resourceVersion) }, null, { object: 7 }],
  });
  const columns = [{ name: 'Name' }];
  const changes = events(['ADDED', table('b', '6')], ['DELETED', table('a', '7')]);
  const urls = start([Response.json(table('a', '5', columns)), changes], undefined, true);
  await expect.poll(() => collection.state.get().items).toMatchObject([{ cells: ['b'], columns }]);
  await expect.poll(() => urls[2]).toContain('resourceVersion=7');
});

test('a response without an end is an error', async () => {
  const chunk = new Uint8Array(1024).fill(32);
  const endless = new ReadableStream({ pull: (controller) => controller.enqueue(chunk) });
  await expect(readText(new Response(endless), 10_000)).rejects.toThrow('too large');
});
