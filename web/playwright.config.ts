import { existsSync } from 'node:fs';
import { delimiter, join } from 'node:path';
import { defineConfig } from '@playwright/test';
import { BASE_URL, IS_TEMPORARY } from './e2e/installation';

// The full browser also renders its own windows when it is headless, which makes every test slower.
const BROWSER = 'chromium-headless-shell';
const candidates = (process.env.PATH ?? '').split(delimiter).map((directory) => join(directory, BROWSER));
const executablePath = process.env.CHROMIUM ?? candidates.find((path) => existsSync(path)) ?? `/usr/bin/${BROWSER}`;

export default defineConfig({
  testDir: 'e2e',
  globalSetup: './e2e/installation.ts',
  workers: 1,
  retries: 0,
  forbidOnly: Boolean(process.env.CI),
  // These limits only end a test that hangs. They are generous, because the machine may be busy.
  timeout: 480_000,
  expect: { timeout: 90_000 },
  reporter: 'list',
  reportSlowTests: null,
  // One worker runs these in order, so no journey meets a region that is still recovering.
  projects: [
    { name: 'journeys', testMatch: '*.spec.ts', testIgnore: 'failover.spec.ts' },
    ...(IS_TEMPORARY ? [{ name: 'faults', testMatch: 'failover.spec.ts' }] : []),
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
