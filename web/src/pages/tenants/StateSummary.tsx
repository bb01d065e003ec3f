import { CircleArrowUp, type LucideIcon } from 'lucide-react';
import { useMemo } from 'react';
import type { Tenant } from '@/api/resources';
import { TENANT_STATE_STYLES, type Tone } from '@/components/Badge';
import { decodeFilter } from '@/components/table/model';
import { useSearchParams } from '@/lib/navigation';
import { TENANT_STATES, tenantState } from '@/lib/tenant';
import { freshness } from './rows';
import classes from './tenants.module.css';

const TILES: { label: string; column: string; tone: Tone; icon: LucideIcon }[] = [
  ...TENANT_STATES.map((state) => ({ label: state, column: 'status', ...TENANT_STATE_STYLES[state] })),
  { label: 'Outdated', column: 'version', tone: 'warning', icon: CircleArrowUp },
];

/** The number of tenant clusters in each state. Each number is a button that filters the table. */
export function StateSummary({ tenants, loading }: { tenants: Tenant[]; loading: boolean }) {
  const [params, update] = useSearchParams();
  const counts = useMemo(() => {
    const result = new Map<string | undefined, number>();
    for (const tenant of tenants) {
      for (const key of [tenantState(tenant), freshness(tenant)]) result.set(key, (result.get(key) ?? 0) + 1);
    }
    return result;
  }, [tenants]);

  return (
    <div className={classes.summary} role="group" aria-label="Tenant clusters by state">
      {TILES.map(({ label, column, tone, icon: Icon }) => {
        const count = counts.get(label) ?? 0;
        const pressed = decodeFilter(params[column]).includes(label);
        if (label === 'Unknown' && count === 0 && !pressed) return null;

        const toggle = () => update({ status: undefined, version: undefined, [column]: pressed ? undefined : label });
        return (
          <button
            key={label}
            type="button"
            aria-pressed={pressed}
            data-tone={count > 0 ? tone : 'neutral'}
            data-zero={count === 0 || undefined}
            onClick={toggle}
          >
            <span className={classes.tileIcon}>
              <Icon size={15} aria-hidden />
            </span>
            <span className={classes.tileText}>
              <strong>{loading ? '–' : count.toLocaleString('en')}</strong> {label}
            </span>
          </button>
        );
      })}
    </div>
  );
}
