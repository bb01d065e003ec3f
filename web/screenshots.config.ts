import { defineConfig } from '@playwright/test';
import journeys from './playwright.config';

export default defineConfig({
  ...journeys,
  workers: 1,
  globalSetup: './e2e/screenshots.setup.ts',
  projects: [{ testMatch: 'screenshots.ts', use: { locale: 'en-US', timezoneId: 'UTC' } }],
});
