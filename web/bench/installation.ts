import { mkdir, rm } from 'node:fs/promises';
import { hanse } from '../e2e/fixtures';

/** Loopback address block. No test uses it. */
export const ADDRESS_BLOCK = 171;

/** Starts a three-region installation, and returns the function that deletes it. */
export default async function start(): Promise<() => Promise<void>> {
  const directory = process.env.BENCH_DIRECTORY!;
  const stop = async () => {
    await hanse('down', '--delete');
    await rm(directory, { recursive: true });
  };
  await mkdir(directory, { mode: 0o700 });
  try {
    await hanse('up', '--no-tenant', '--address-block', String(ADDRESS_BLOCK));
  } catch (error) {
    await stop().catch(console.error);
    throw error;
  }
  return stop;
}
