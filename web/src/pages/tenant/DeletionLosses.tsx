import { Text } from '@mantine/core';
import { useQuery } from '@tanstack/react-query';
import { request } from '@/api/client';
import { objectPath, TENANTS, type Tenant } from '@/api/resources';
import { LossNotice } from '@/components/loss';

/** The machines, work and volumes of a tenant cluster that is about to be deleted. */
export default function DeletionLosses({ tenant }: { tenant: Tenant }) {
  const path = objectPath(TENANTS, tenant, 'deletionplan');
  const { data, error } = useQuery({ queryKey: [path], queryFn: () => request<{ losses: string[] }>(path), gcTime: 0 });
  const losses = error ? ['workloads that cannot be listed now'] : data?.losses;
  if (!data && !error) return <Text c="dimmed">Checking {tenant.metadata.name} for machines and running work…</Text>;
  return <LossNotice title={`${tenant.metadata.name} still has`} losses={losses} />;
}
