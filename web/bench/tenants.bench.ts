import type { Page } from '@playwright/test';
import { expect, hanse, LOFT, test, type Api } from '../e2e/fixtures';

/** Number of real tenant clusters. */
const TENANTS = Number(process.env.BENCH_TENANTS ?? 1000);
/** Number of rows that are scrolled. */
const ROWS = Number(process.env.BENCH_ROWS ?? 10_000);
/** Number of page loads of each kind. */
const LOADS = Number(process.env.BENCH_LOADS ?? 5);
const TENANTS_PER_PROJECT = 100;
const FRAMES = 300;
/** The interval of two frames at 60 Hz, less some jitter. A longer interval means that a frame was dropped. */
const DROPPED_MS = 25;

const LIST = `${LOFT}/virtualclusterinstances`;
const TABLE = 'table[aria-label="Tenant clusters"]';

function summary(samples: number[]): string {
  const sorted = samples.toSorted((a, b) => a - b);
  const at = (share: number) => `${sorted[Math.ceil(share * sorted.length) - 1]?.toFixed(1)} ms`;
  return `median ${at(0.5)}, ${samples.length >= 100 ? `p95 ${at(0.95)}, ` : ''}max ${at(1)} (n=${samples.length})`;
}

/** Creates tenant clusters that are asleep from the start, and waits until the controllers have placed them. */
async function populate(api: Api): Promise<void> {
  for (let index = 0; index < TENANTS; index++) {
    const project = `bench-${Math.floor(index / TENANTS_PER_PROJECT)}`;
    const namespace = `${LOFT}/namespaces/p-${project}`;
    const tenant = {
      apiVersion: 'management.loft.sh/v1',
      kind: 'VirtualClusterInstance',
      metadata: { name: `tenant-${index}`, annotations: { 'sleepmode.loft.sh/force': 'true' } },
      spec: { description: `Sample ${index}`, templateRef: { name: 'standard', version: `1.${index % 2}.0` } },
    };
    if (index % TENANTS_PER_PROJECT === 0) await hanse('project', 'create', project);
    await api('POST', `${namespace}/virtualclusterinstances`, tenant);
  }
  const asleep = async () => {
    const { items }: { items: { status?: { phase?: string } }[] } = await api('GET', LIST);
    return items.filter(({ status }) => status?.phase === 'Sleeping').length;
  };
  await expect.poll(asleep, { timeout: 10 * 60_000, intervals: [3000] }).toBe(TENANTS);
}

/** Makes every page record the time from its navigation to the first paint of a table with all rows. */
async function recordUsableTime(page: Page, rows: number): Promise<void> {
  await page.addInitScript(
    (selector) => {
      const check = () => {
        if (!document.querySelector(selector)) return requestAnimationFrame(check);
        // A timer that is set during a frame runs after the frame is painted.
        return setTimeout(() => performance.mark('usable'));
      };
      check();
    },
    `${TABLE}[aria-rowcount="${rows + 1}"] tr[data-row]`,
  );
}

async function load(page: Page): Promise<number> {
  await page.goto('about:blank');
  await page.goto('/ui/tenants', { waitUntil: 'commit' });
  const mark = await page.waitForFunction(() => performance.getEntriesByName('usable')[0]?.startTime, null, {
    polling: 250,
    timeout: 120_000,
  });
  return (await mark.jsonValue())!;
}

/** Scrolls by `step` pixels in every frame, turning at both ends, and returns the intervals between the frames. */
function scroll(page: Page, step: number): Promise<number[]> {
  return page.locator(TABLE).evaluate(
    async (table, options) => {
      const scroller = table.parentElement!;
      const frame = () => new Promise<number>(requestAnimationFrame);
      const intervals: number[] = [];
      let previous = await frame();
      let direction = 1;
      while (intervals.length < options.frames) {
        const before = scroller.scrollTop;
        scroller.scrollTop += direction * options.step;
        if (scroller.scrollTop === before) direction = -direction;
        const now = await frame();
        intervals.push(now - previous);
        previous = now;
      }
      return intervals;
    },
    { step, frames: FRAMES },
  );
}

test.describe.configure({ mode: 'serial' });

test('time until the list is usable', async ({ page, context, api }) => {
  await populate(api);
  await recordUsableTime(page, TENANTS);
  const devtools = await context.newCDPSession(page);
  const cold: number[] = [];
  const warm: number[] = [];
  for (let index = 0; index < LOADS; index++) {
    await devtools.send('Network.clearBrowserCache');
    cold.push(await load(page));
    warm.push(await load(page));
  }
  await page.getByRole('searchbox').fill(`tenant-${TENANTS - 1}`);
  await expect(page.locator(`${TABLE} tr[data-row]`)).toHaveCount(1);
  console.log(
    `${TENANTS} real, sleeping tenant clusters. From navigation until the table is painted (target: 1000 ms):`,
  );
  console.log(`  after clearing the cache: ${summary(cold)}\n  repeated visit:           ${summary(warm)}`);
});

test('frame times while the table scrolls', async ({ page, api }) => {
  const list = await api('GET', LIST);
  const items = Array.from({ length: ROWS }, (_, index) => {
    const real = list.items[index % list.items.length];
    return {
      ...real,
      metadata: { ...real.metadata, name: `copy-${index}`, uid: `copy-${index}`, managedFields: undefined },
    };
  });
  await page.route(
    (url) => url.pathname.endsWith(LIST) && !url.searchParams.has('watch'),
    (route) => route.fulfill({ json: { ...list, items } }),
  );
  await recordUsableTime(page, ROWS);
  await load(page);
  console.log(`${ROWS} rows from a GENERATED response: renamed copies of the ${TENANTS} real tenant clusters.`);
  console.log('This measures the browser only, not the server. Intervals between frames (16.7 ms is 60 Hz):');
  for (const [label, step] of [
    ['wheel, 40 px', 40],
    ['fling, 200 px', 200],
    ['scroll bar, 2000 px', 2000],
  ] as const) {
    const intervals = await scroll(page, step);
    const late = intervals.filter((interval) => interval > DROPPED_MS).length;
    console.log(`  ${label} per frame: ${summary(intervals)}, ${late} late`);
  }
});
