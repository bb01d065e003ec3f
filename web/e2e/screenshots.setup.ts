import type { FullConfig } from '@playwright/test';
import start from './installation';

/** Global setup of the screenshots. `--exec-on-host` would put a warning on every tenant's page. */
export default function startForScreenshots(config: FullConfig) {
  return start(config, ['--demo']);
}
