import type { Series } from '@/components/charts/BarChart';
import { costOf, hoursOf, METERED, RESOURCES, type Metered, type Usage } from './report';

export const SAVINGS: Series<Usage> = {
  label: 'Saved by sleep',
  color: 'var(--success)',
  value: (usage) => usage.savingsMicros,
};

/** Returns one series for each resource that has a cost in `total`. */
export function costSeries(total: Usage): Series<Usage>[] {
  const all = METERED.map((metered): Series<Usage> => ({
    ...RESOURCES[metered],
    value: (usage) => costOf(usage, metered),
  }));
  return all.filter(({ value }) => value(total) > 0);
}

export function hourSeries(metered: Metered): Series<Usage> {
  const { unit, color } = RESOURCES[metered];
  return { label: unit, color, value: (usage) => hoursOf(usage, metered) };
}
