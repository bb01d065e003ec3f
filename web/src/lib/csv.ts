type Value = string | number | undefined;

/** Quotes a field. Other users choose names, and a spreadsheet would run one as a formula. */
function field(value: Value): string {
  const text = String(value ?? '').replace(/^(?=\s*[=+@-])/, "'");
  return `"${text.replaceAll('"', '""')}"`;
}

/** Returns the items as CSV (RFC 4180). The keys of `columns` are the header. */
export function toCsv<T>(columns: Record<string, (item: T) => Value>, items: T[]): string {
  const rows = items.map((item) => Object.values(columns).map((read) => field(read(item))));
  return [Object.keys(columns), ...rows].map((row) => `${row.join(',')}\r\n`).join('');
}
