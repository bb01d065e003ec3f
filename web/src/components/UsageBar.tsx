import classes from './components.module.css';

interface UsageBarProps {
  ratio: number;
  label: string;
  /** True for a capacity that is meant to be used up, such as GPUs. The bar then keeps its color. */
  capacity?: boolean;
}

/** A bar for the used share of a limit. It turns amber at 80 % and red when the limit is reached. */
export function UsageBar({ ratio, label, capacity }: UsageBarProps) {
  const percent = Math.round(Math.min(Math.max(ratio || 0, 0), 1) * 100);
  let tone = 'info';
  if (!capacity && ratio >= 0.8) tone = ratio >= 1 ? 'danger' : 'warning';

  return (
    <div className={classes.bar} data-tone={tone} role="meter" aria-label={label} aria-valuenow={percent}>
      <div style={{ width: `${percent}%` }} />
    </div>
  );
}
