import { readdirSync, readFileSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { gzipSync } from 'node:zlib';
import react from '@vitejs/plugin-react';
import type { Plugin, ProxyOptions } from 'vite';
import { defineConfig } from 'vitest/config';

/** Plugin that writes NAME.gz next to each text file, so that the server never compresses at run time. */
function precompress(): Plugin {
  return {
    name: 'precompress',
    writeBundle({ dir = 'dist' }) {
      for (const name of readdirSync(dir, { recursive: true, encoding: 'utf8' })) {
        const path = join(dir, name);
        if (/\.(js|css|html|svg)$/.test(name)) writeFileSync(`${path}.gz`, gzipSync(readFileSync(path), { level: 9 }));
      }
    },
  };
}

// `npm run dev` forwards API requests to a running installation, which accepts only its own origin.
const target = process.env.HANSE_SERVER ?? 'https://127.0.0.1:8443';
const proxy: ProxyOptions = { target, secure: false, changeOrigin: true, ws: true, headers: { Origin: target } };

/** The example providers, which the UI offers as presets. */
const NODE_EXAMPLES = join(import.meta.dirname, '../deploy/examples/nodes');

const junitFile = process.env.HANSE_JUNIT_FILE;

export default defineConfig({
  base: '/ui/',
  plugins: [react(), precompress()],
  resolve: { alias: { '@': join(import.meta.dirname, 'src'), '@node-examples': NODE_EXAMPLES } },
  // The Content Security Policy does not allow fonts in data URLs.
  build: { assetsInlineLimit: 0, reportCompressedSize: false },
  server: {
    proxy: {
      '/kubernetes': proxy,
      '/auth': proxy,
      '/heartbeat': proxy,
      '/region': proxy,
      '/version': proxy,
      '/diagnostics': proxy,
      '/storage': proxy,
      '/top': proxy,
    },
    fs: { allow: ['.', NODE_EXAMPLES] },
  },
  test: {
    include: ['src/**/*.test.ts'],
    // Starting a process and importing the modules again for each file takes much longer than the tests.
    isolate: false,
    unstubGlobals: true,
    // These limits only end a test that hangs.
    testTimeout: 120_000,
    expect: { poll: { timeout: 60_000 } },
    ...(junitFile && { reporters: ['default', 'junit'], outputFile: junitFile }),
  },
});
