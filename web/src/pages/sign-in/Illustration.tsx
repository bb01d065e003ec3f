import classes from './sign-in.module.css';

/** Centers of the regions, and their tenant clusters row by row: `#` is running, `-` is asleep and `.` is free. */
const REGIONS = [
  { x: 280, y: 100, tenants: '##-##-##-#.-#-..' },
  { x: 125, y: 320, tenants: '#-###-#.#-..-#..' },
  { x: 435, y: 320, tenants: '###-#-##--#.#...' },
];
const COLUMNS = 4;
const CELL = 30;

/** Three connected regions with tenant clusters. It is a decoration, and shows no data. */
export function Illustration() {
  return (
    <svg className={classes.illustration} viewBox="0 0 560 430" aria-hidden>
      <path className={classes.route} d={`M${REGIONS.map(({ x, y }) => `${x} ${y}`).join('L')}z`} />
      {REGIONS.map(({ x, y, tenants }) => (
        <g key={x} transform={`translate(${x} ${y})`}>
          <rect className={classes.edge} {...plate(74, 9)} rx={14} />
          <rect className={classes.plate} {...plate(74, 0)} rx={14} />
          {[...tenants].map((state, index) => (
            <Tenant key={index} state={state} column={index % COLUMNS} row={Math.floor(index / COLUMNS)} />
          ))}
        </g>
      ))}
    </svg>
  );
}

/** Returns the attributes of a square that lies flat in an isometric view, `drop` units below the origin. */
function plate(half: number, drop: number) {
  const transform = `matrix(0.866 0.5 -0.866 0.5 0 ${drop})`;
  return { x: -half, y: -half, width: 2 * half, height: 2 * half, transform };
}

function Tenant({ state, column, row }: { state: string; column: number; row: number }) {
  const x = (column - row) * CELL * 0.866;
  const y = (column + row - COLUMNS + 1) * CELL * 0.5;
  const height = { '#': 17, '-': 5 }[state] ?? 0;
  return (
    <g className={classes.tenant} data-state={state} transform={`translate(${x} ${y - height})`}>
      <path d={`M-16 0 0 9.25v${height}l-16-9.25z`} />
      <path d={`M16 0 0 9.25v${height}l16-9.25z`} />
      <path d="M-16 0 0-9.25 16 0 0 9.25z" />
    </g>
  );
}
