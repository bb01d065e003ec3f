import type { Tenant } from '@/api/resources';

/** Something that a user should look at. */
export interface Problem {
  tone: 'danger' | 'warning' | 'info';
  title: string;
  detail?: string;
  /** What the user should do. Backticks mark a command. */
  next?: string;
  /** The tenant clusters that it affects, if it is not about a single one. */
  affected?: readonly Tenant[];
  /** The page on which to act. */
  to: string;
  since?: string | null;
}
