import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { defineConfig } from '@playwright/test';
import base from '../playwright.config';
import { ADDRESS_BLOCK } from './installation';

// The benchmark never uses the developer's installation, login or kubeconfig. Workers inherit the directory.
const directory = (process.env.BENCH_DIRECTORY ??= join(tmpdir(), `hanse-ui-bench-${process.pid}`));
process.env.HANSE_HOME = join(directory, 'home');
process.env.HANSE_CONFIG = join(directory, 'login.toml');
process.env.KUBECONFIG = join(directory, 'kubeconfig');
delete process.env.HANSE_SERVER;

export default defineConfig({
  ...base,
  testDir: '.',
  testMatch: '*.bench.ts',
  globalSetup: './installation.ts',
  globalTeardown: undefined,
  outputDir: '../test-results',
  timeout: 30 * 60_000,
  use: { ...base.use, baseURL: `https://127.${ADDRESS_BLOCK}.0.1:8443` },
});
