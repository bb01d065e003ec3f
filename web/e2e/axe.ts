import type { Page } from '@playwright/test';
import axe from 'axe-core';
import { expect } from './fixtures';
import { setTheme, THEMES } from './visit';

/** Returns the serious and critical violations that axe finds in the page, one line for each element. */
export async function seriousViolations(page: Page): Promise<string[]> {
  // Unlike a script element, an evaluation is not subject to the Content Security Policy.
  if (!(await page.evaluate(() => 'axe' in window))) await page.evaluate(axe.source);
  return page.evaluate(async () => {
    // Preloading would fetch style sheets and media again, for rules that do not apply to the UI.
    const options: axe.RunOptions = { resultTypes: ['violations'], preload: false };
    const { violations } = await (Reflect.get(window, 'axe') as typeof axe).run(options);
    return violations
      .filter(({ impact }) => impact === 'serious' || impact === 'critical')
      .flatMap(({ id, nodes }) => nodes.map((node) => `${id}: ${node.html.slice(0, 200)} ${node.failureSummary}`));
  });
}

/** Checks the page as it is now, in both themes. */
export async function expectAccessible(page: Page): Promise<void> {
  for (const theme of THEMES) {
    await setTheme(page, theme);
    expect.soft(await seriousViolations(page), `violations in the ${theme} theme`).toEqual([]);
  }
}
