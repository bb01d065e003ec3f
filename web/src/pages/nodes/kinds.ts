import { resource, type ObjectOf } from '@/api/resources';

// These are not in api/resources.ts, which every page loads.
export type NodeProvider = ObjectOf<'sh.loft.management.v1.NodeProvider'>;
export type NodeType = ObjectOf<'sh.loft.management.v1.NodeType'>;
export type NodeProfile = ObjectOf<'sh.loft.management.v1.NodeProfile'>;
export type NodeClaim = ObjectOf<'sh.loft.management.v1.NodeClaim'>;
export type NodePoolSet = ObjectOf<'dev.hanse.v1.NodePoolSet'>;
export type GpuReservation = ObjectOf<'dev.hanse.v1.GpuReservation'>;

const LOFT = 'management.loft.sh/v1';
const HANSE = 'hanse.dev/v1';

export const NODE_PROVIDERS = resource<NodeProvider>(LOFT, 'NodeProvider', 'nodeproviders');
export const NODE_TYPES = resource<NodeType>(LOFT, 'NodeType', 'nodetypes');
export const NODE_PROFILES = resource<NodeProfile>(LOFT, 'NodeProfile', 'nodeprofiles');
export const NODE_CLAIMS = resource<NodeClaim>(LOFT, 'NodeClaim', 'nodeclaims');
export const NODE_POOL_SETS = resource<NodePoolSet>(HANSE, 'NodePoolSet', 'nodepoolsets');
export const GPU_RESERVATIONS = resource<GpuReservation>(HANSE, 'GpuReservation', 'gpureservations');
export const GPU_CAPACITIES = resource(HANSE, 'GpuCapacity', 'gpucapacities');

/** The subresource `nodetypes` of a project. */
export interface AllowedNodes {
  nodeTypes?: NodeType[];
  nodeProfiles?: NodeProfile[];
  defaultNodeProfile?: string;
}
