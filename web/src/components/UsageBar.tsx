import classes from './components.module.css';

/** A bar for the used share of a limit. It turns amber at 80 % and red when the limit is reached. */
export function UsageBar({ ratio, label }: { ratio: number; label: string }) {
  const percent = Math.round(Math.min(Math.max(ratio || 0, 0), 1) * 100);
  let tone = 'info';
  if (ratio >= 1) tone = 'danger';
  else if (ratio >= 0.8) tone = 'warning';

  return (
    <div className={classes.bar} data-tone={tone} role="meter" aria-label={label} aria-valuenow={percent}>
      <div style={{ width: `${percent}%` }} />
    </div>
  );
}
