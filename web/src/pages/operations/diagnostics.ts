/** The response of `GET /diagnostics`. The server evaluates the checks (`api/src/fleet/diagnostics`). */

/** The outcomes of a check, most serious first. */
export const SEVERITIES = ['Failed', 'Warning', 'Advice', 'Passed'] as const;

export interface Finding {
  check: string;
  subject: string;
  status: (typeof SEVERITIES)[number];
  message: string;
  remedy?: string;
}

export interface Backup {
  name: string;
  time: string;
  sizeBytes: number;
  problem?: string;
  /** The first few tenant clusters whose data it lacks. */
  missing?: string[];
}

export interface BackupStatus {
  settings: { url: string; schedule: string; timezone: string; retentionDays: number };
  nextTime: string;
  latest: Backup | null;
  /** Where that backup is kept: in an external storage, or on these servers, each with its region. */
  location: { url?: string; servers?: Record<string, string> } | null;
  /** When that backup was last read to its end. */
  verifiedAt: string | null;
  /** Oldest first. */
  backups: Backup[];
}

export interface Diagnostics {
  /** The server that contacted the others. */
  observer: string;
  servers: { name: string; health: { certificates: Record<string, { name: string; expires: string }> } | null }[];
  backups: BackupStatus | null;
  findings: Finding[];
}

export interface Certificate {
  server: string;
  role: string;
  name: string;
  expires: string;
}

/** Returns the certificate of each role that expires first on each server, the earliest first. */
export function certificatesOf({ servers }: Diagnostics): Certificate[] {
  const all = servers.flatMap(({ name: server, health }) =>
    Object.entries(health?.certificates ?? {}).map(([role, certificate]) => ({ server, role, ...certificate })),
  );
  return all.toSorted((a, b) => a.expires.localeCompare(b.expires));
}
