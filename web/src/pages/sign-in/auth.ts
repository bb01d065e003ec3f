import { useMutation, useQuery } from '@tanstack/react-query';
import { useLocation, useRouter } from '@tanstack/react-router';
import { useEffect, useState } from 'react';
import { ApiError, MANAGEMENT, request } from '@/api/client';
import type { Self } from '@/api/session';
import { sentence } from '@/lib/format';

/** The response of `/auth/info`. */
export interface AuthInfo {
  loginUrl?: string | null;
  methods: {
    password: { enabled: boolean };
    sso: { id: string; displayName: string; loginEndpoint: string }[];
  };
}

export type Credentials = { username: string; password: string } | { accessKey: string } | { code: string };

async function fetchAuthInfo(): Promise<AuthInfo> {
  try {
    return await request<AuthInfo>('/auth/info');
  } catch (error) {
    // A gateway without logins still accepts access keys and links.
    if (ApiError.from(error).code === 404) return { methods: { password: { enabled: false }, sso: [] } };
    throw error;
  }
}

export function useAuthInfo() {
  return useQuery({ queryKey: ['auth-info'], queryFn: fetchAuthInfo, networkMode: 'always' });
}

async function fetchAccountName(): Promise<string | null> {
  try {
    const { status } = await request<{ status: Self }>(`${MANAGEMENT}/apis/management.loft.sh/v1/selves`, { body: {} });
    return status.user?.name ?? status.team?.name ?? status.subject;
  } catch (error) {
    if (ApiError.from(error).code === 401) return null;
    throw error;
  }
}

/** Returns the name of the signed-in user or team, or null. It asks again on return from another tab. */
export function useAccountName() {
  return useQuery({ queryKey: ['account-name'], queryFn: fetchAccountName, staleTime: 0, networkMode: 'always' });
}

/** Starts a session and loads `page`, which replaces the current page in the history. */
export function useSignIn(page: string) {
  const { mutate, error, isPending, isSuccess } = useMutation({
    mutationFn: (body: Credentials) => request('/auth/session', { body }),
    onSuccess: () => location.replace(page),
  });
  return { signIn: mutate, error, busy: isPending || isSuccess };
}

/** Returns the secret in `#code=`, and a function that forgets it. Removes it from the URL and the tab's history. */
export function useFragmentCode(): [string | undefined, () => void] {
  const { history } = useRouter();
  const found = new URLSearchParams(useLocation().hash).get('code') || undefined;
  const [code, setCode] = useState(found);
  // A link that is pasted into an open page changes only the fragment.
  if (found && found !== code) setCode(found);
  useEffect(() => {
    if (found) history.replace(history.location.pathname + history.location.search);
  }, [found, history]);
  return [code, () => setCode(undefined)];
}

/** Returns the message of an error as a sentence. */
export function describe(error: unknown): string {
  return sentence(ApiError.from(error).message).replace(/\.?$/, '.');
}
