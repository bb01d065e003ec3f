import { existsSync } from 'node:fs';
import { delimiter, join } from 'node:path';
import { defineConfig } from '@playwright/test';
import { BASE_URL, IS_TEMPORARY } from './e2e/installation';

// The full browser also renders its own windows when it is headless, which makes every test slower.
const BROWSER = 'chromium-headless-shell';
const candidates = (process.env.PATH ?? '').split(delimiter).map((directory) => join(directory, BROWSER));
const executablePath = process.env.CHROMIUM ?? candidates.find((path) => existsSync(path)) ?? `/usr/bin/${BROWSER}`;

// `e2e/run.sh` sets the tier. Without one, all tests run.
const { HANSE_WEB_TIER: tier, HANSE_JUNIT_FILE: junitFile } = process.env;

/** Files that run after the others, one at a time and by name. They would see other tests' changes, or kill regions. */
const ALONE = ['audit.spec.ts', 'every-page.spec.ts', 'failover.spec.ts'];

export default defineConfig({
  testDir: 'e2e',
  globalSetup: './e2e/installation.ts',
  grep: tier === 'default' ? /@main/ : undefined,
  grepInvert: tier === 'slow' ? /@main/ : undefined,
  // One journey uses the processor while the other waits for a control plane.
  workers: 2,
  retries: 0,
  forbidOnly: Boolean(process.env.CI),
  // These limits only end a test that hangs. They are generous, because the machine may be busy.
  timeout: 480_000,
  expect: { timeout: 90_000 },
  reporter: junitFile ? [['list'], ['junit', { outputFile: junitFile }]] : 'list',
  reportSlowTests: null,
  projects: [
    { name: 'journeys', testMatch: '*.spec.ts', testIgnore: ALONE },
    // Playwright starts a project with dependencies after all those without. A dependency on the journeys themselves
    // would run all of them, whatever the filter, and skip these tests after a failure.
    { name: 'barrier', testMatch: [] },
    {
      name: 'alone',
      testMatch: ALONE,
      testIgnore: IS_TEMPORARY ? [] : 'failover.spec.ts',
      dependencies: ['barrier'],
      workers: 1,
    },
  ],
  use: {
    baseURL: BASE_URL,
    ignoreHTTPSErrors: true,
    viewport: { width: 1440, height: 900 },
    actionTimeout: 90_000,
    screenshot: 'only-on-failure',
    // Without a GPU, animations take processor time from the servers.
    contextOptions: { reducedMotion: 'reduce' },
    launchOptions: {
      executablePath,
      args: ['--no-sandbox', '--disable-gpu', '--disable-lcd-text', '--font-render-hinting=none'],
    },
  },
});
