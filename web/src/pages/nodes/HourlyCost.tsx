import { useCurrency } from '../cost/useCostReport';
import { formatCost } from './model';

/** The cost of a machine, in the currency of the price list. */
export function HourlyCost({ cost }: { cost?: number }) {
  return formatCost(cost, useCurrency());
}
