import { once } from 'node:events';
import { readFileSync } from 'node:fs';
import { createServer } from 'node:net';
import { endianness } from 'node:os';

/** Blocks 100 to 249, beginning with 190. The order is fixed because the screenshots show addresses. */
const BLOCKS = Array.from({ length: 150 }, (_, index) => 100 + ((90 + index) % 150));
/** Port of 127.B.0.1 that holds the lease of block B. */
const LEASE_PORT = 9999;

/** Returns the number of listening TCP sockets in a block. */
function countListeners(block: number): number {
  // The columns are the index, the local address, the remote address and the state, where 0A is LISTEN.
  const listeners = readFileSync('/proc/net/tcp', 'utf8').matchAll(/^ *\d+: (\w{8}):\w+ \S+ 0A /gm);
  return [...listeners].filter(([, address = '']) => {
    const bytes = Buffer.from(address, 'hex');
    if (endianness() === 'LE') bytes.swap32();
    return bytes[0] === 127 && bytes[1] === block;
  }).length;
}

/** Leases 127.B.0.0/16 until this process ends, and returns B. `base/testkit/src/lease.rs` defines the protocol. */
export async function leaseAddressBlock(): Promise<number> {
  for (const block of BLOCKS) {
    const lease = createServer((socket) => socket.destroy()).unref();
    const isBound = await once(lease.listen(LEASE_PORT, `127.${block}.0.1`), 'listening').catch(() => false);
    // The servers of a killed test can outlive its lease.
    if (isBound && countListeners(block) <= 1) return block;
    lease.close();
  }
  throw new Error('all loopback address blocks are in use; stop the installations that killed tests have left');
}
