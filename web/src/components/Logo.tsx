/** The Hanse logo: three connected regions. */
export function Logo({ size }: { size: number }) {
  return <img src="/ui/favicon.svg" width={size} height={size} alt="" />;
}
