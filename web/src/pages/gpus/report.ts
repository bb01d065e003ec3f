/** Numbers of GPUs in the capacity report. An absent `capacity` or `quota` means that there is no limit. */
export interface Gpus {
  capacity?: number;
  quota?: number;
  allocated?: number;
  used?: number;
  reserved?: number;
  available?: number;
}

type RegionGpus = Gpus & { region?: string };
type ProjectGpus = Gpus & { project?: string; regions?: RegionGpus[] };

/** The GPUs of one model: an item of `gpucapacities`. */
export interface GpuCapacity extends Gpus {
  model?: string;
  /** True if the numbers count only the caller's projects, and the capacity is hidden. */
  ownProjectsOnly?: boolean;
  regions?: RegionGpus[];
  projects?: ProjectGpus[];
}

/** The GPUs of one model: all of them, or those of a project or a region. */
export type Row = ProjectGpus & RegionGpus & { model?: string };

export type Grouping = 'model' | 'project' | 'region';

export function rowsBy(grouping: Grouping, report: GpuCapacity[]): Row[] {
  if (grouping === 'model') return report;
  return report.flatMap(({ model, projects = [], regions = [] }) => {
    const rows: Row[] = grouping === 'project' ? projects : regions;
    return rows.map((row) => ({ ...row, model }));
  });
}

/** Returns the allocated share of a limit. It is 0 for an unused limit of zero, and 1 for an exceeded one. */
export function share(allocated: number, limit: number): number {
  return limit > 0 ? allocated / limit : Math.min(allocated, 1);
}

/** Returns the limit of a region's allocation. Capacity without a region has none, because other rows use it too. */
export function regionLimit({ region, capacity }: RegionGpus): number | undefined {
  return region ? capacity : undefined;
}

/** Describes where a project's GPUs are. */
export function formatRegions(regions: RegionGpus[] = []): string {
  return regions.map(({ region, allocated = 0 }) => `${allocated} in ${region || 'no region'}`).join(', ');
}
