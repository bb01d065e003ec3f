import classes from './totals.module.css';

/** The key figures of a report, side by side. */
export function Totals({ totals }: { totals: { label: string; value: string }[] }) {
  return (
    <section aria-label="Totals">
      <dl className={classes.totals}>
        {totals.map(({ label, value }) => (
          <div key={label}>
            <dt>{label}</dt>
            <dd>{value}</dd>
          </div>
        ))}
      </dl>
    </section>
  );
}
