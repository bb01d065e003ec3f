import { defineConfig } from '@playwright/test';
import base from '../playwright.config';

export default defineConfig({
  ...base,
  testDir: '.',
  projects: [{ name: 'bench', testMatch: '*.bench.ts' }],
  globalSetup: './setup.ts',
  outputDir: '../test-results',
  timeout: 30 * 60_000,
});
