import { useQuery } from '@tanstack/react-query';
import { MANAGEMENT, request } from '@/api/client';
import { kindsOf, type Discovery, type Kind, type OpenApiDocument } from './model';

async function fetchGroup(key: string): Promise<Kind[]> {
  const [discovery, document] = await Promise.all([
    request<Discovery>(`${MANAGEMENT}/${key}`),
    request<OpenApiDocument>(`${MANAGEMENT}/openapi/v3/${key}`),
  ]);
  return kindsOf(discovery, document);
}

async function fetchKinds(): Promise<Kind[]> {
  const { paths } = await request<{ paths: object }>(`${MANAGEMENT}/openapi/v3`);
  return (await Promise.all(Object.keys(paths).map(fetchGroup))).flat();
}

/** Returns every kind that the server serves. */
export function useReference() {
  return useQuery({ queryKey: ['api-reference'], queryFn: fetchKinds, staleTime: Infinity });
}
