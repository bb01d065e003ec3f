import { readFileSync } from 'node:fs';
import { createRequire } from 'node:module';
import type { Page } from '@playwright/test';
import type axe from 'axe-core';
import { expect } from './fixtures';
import { setTheme, THEMES } from './visit';

const SOURCE = readFileSync(createRequire(import.meta.url).resolve('axe-core/axe.min.js'), 'utf8');

/** Returns the serious and critical violations that axe finds in the page, one line for each element. */
export async function seriousViolations(page: Page, runOnly?: string[]): Promise<string[]> {
  // Unlike a script element, an evaluation is not subject to the Content Security Policy.
  if (!(await page.evaluate(() => 'axe' in window))) await page.evaluate(SOURCE);
  return page.evaluate(async (rules) => {
    // Preloading would fetch style sheets and media again, for rules that do not apply to the UI.
    const options: axe.RunOptions = { resultTypes: ['violations'], preload: false, ...(rules && { runOnly: rules }) };
    const { violations } = await (Reflect.get(window, 'axe') as typeof axe).run(options);
    return violations
      .filter(({ impact }) => impact === 'serious' || impact === 'critical')
      .flatMap(({ id, nodes }) => nodes.map((node) => `${id}: ${node.html.slice(0, 200)} ${node.failureSummary}`));
  }, runOnly);
}

/** Checks the page as it is now, in both themes. */
export async function expectAccessible(page: Page): Promise<void> {
  for (const theme of THEMES) {
    await setTheme(page, theme);
    // The themes differ only in color, so the other rules run once.
    const rules = theme === 'dark' ? ['color-contrast', 'link-in-text-block'] : undefined;
    expect.soft(await seriousViolations(page, rules), `violations in the ${theme} theme`).toEqual([]);
  }
}
