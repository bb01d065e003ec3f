import type { FullConfig } from '@playwright/test';
import start, { IS_TEMPORARY } from '../e2e/installation';

/** Playwright's global setup: starts three regions without any tenant cluster, and returns the teardown. */
export default function setup(config: FullConfig) {
  if (!IS_TEMPORARY) throw new Error('The benchmark fills an installation of its own. Unset HANSE_URL.');
  return start(config, ['--no-tenant']);
}
