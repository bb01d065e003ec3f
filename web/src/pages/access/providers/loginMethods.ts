import { useQuery } from '@tanstack/react-query';
import { request } from '@/api/client';

interface AuthInfo {
  methods: { password?: { enabled?: boolean }; sso?: { id: string; displayName?: string }[] };
  loginUrl?: string | null;
}

/** Returns the enabled ways to sign in, and the installation's external URL. */
export function useLoginMethods() {
  const { data } = useQuery({ queryKey: ['login-methods'], queryFn: () => request<AuthInfo>('/auth/info') });
  return { ...data?.methods, externalUrl: data?.loginUrl?.replace(/\/login$/, '') ?? location.origin };
}
