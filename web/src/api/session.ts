import { useQueries, useQuery, useSuspenseQuery } from '@tanstack/react-query';
import { MANAGEMENT, request, send, sessionEnded, withQuery } from './client';
import { apiGroup, type Resource, type Target } from './resources';

/** The signed-in user or team: the status of a `Self`. */
export interface Self {
  subject: string;
  uid?: string;
  groups?: string[];
  /** Name of the access key that backs the session. */
  accessKey?: string;
  accessKeyType?: string;
  loftHost?: string;
  user?: {
    name: string;
    username?: string;
    displayName?: string;
    email?: string;
    teams?: { name: string; displayName?: string }[];
  };
  team?: { name: string; displayName?: string };
  /** True if the session may do everything, so that permissions need no review. */
  unrestricted: boolean;
}

const AUTHORIZATION = `${MANAGEMENT}/apis/authorization.k8s.io/v1`;

async function fetchSelf(): Promise<Self> {
  const [self, rules] = await Promise.all([
    request<{ status: Self }>(`${MANAGEMENT}/apis/management.loft.sh/v1/selves`, { body: {} }),
    request<{ status: { incomplete?: boolean } }>(`${AUTHORIZATION}/selfsubjectrulesreviews`, { body: { spec: {} } }),
  ]);
  // The server reports a complete list of rules only for administrators whose key has no scope.
  return { ...self.status, unrestricted: rules.status.incomplete === false };
}

export function useSelf(): Self {
  return useSuspenseQuery({ queryKey: ['self'], queryFn: fetchSelf }).data;
}

let signingOut = false;

/** Revokes the session and opens the sign-in page. Loading a new page drops everything that the user could see. */
export async function signOut(): Promise<void> {
  signingOut = true;
  try {
    await send('/auth/session', { method: 'DELETE' });
  } catch (error) {
    signingOut = false;
    if (!sessionEnded.get()) throw error;
  }
  location.replace('/ui/sign-in?reason=signed-out');
}

/** Opens the sign-in page, which then returns to `next`, a path below /ui. */
export function requireSignIn(next: string, hadSession: boolean): void {
  // Other requests may notice a sign-out before its own response arrives.
  if (signingOut) return;
  const query = { next: next === '/' ? undefined : next, reason: hadSession ? 'ended' : undefined };
  location.replace(withQuery('/ui/sign-in', query));
}

/** Reloads the page when another tab signs in as someone else, because all tabs share the cookie. */
export function followOtherTabs(subject: string): () => void {
  const channel = new BroadcastChannel('hanse-session');
  channel.addEventListener('message', ({ data }) => data !== subject && location.reload());
  channel.postMessage(subject);
  return () => channel.close();
}

/** An action in the management API, or in the tenant cluster that `resource` belongs to. */
export interface Action extends Target {
  verb: string;
  resource: Resource;
}

export interface Permission {
  allowed: boolean;
  /** Why the action is not allowed. Unset while the review is in progress. */
  reason?: string;
  loading: boolean;
}

/** Asks the server whether the user may take an action. Components use `useCan`. */
export async function review({ verb, resource, ...target }: Action): Promise<{ allowed: boolean; reason?: string }> {
  const resourceAttributes = { verb, group: apiGroup(resource), resource: resource.plural, ...target };
  const path = `${resource.api ?? MANAGEMENT}/apis/authorization.k8s.io/v1/selfsubjectaccessreviews`;
  const body = { apiVersion: 'authorization.k8s.io/v1', kind: 'SelfSubjectAccessReview', spec: { resourceAttributes } };
  const { status } = await request<{ status: { allowed: boolean; reason?: string } }>(path, { body });
  const denial = `You may not ${verb} ${[resource.plural, target.subresource].filter(Boolean).join('/')}`;
  return { allowed: status.allowed === true, reason: status.reason ? `${denial}: ${status.reason}` : `${denial}.` };
}

/** Asks the server whether the user may take an action. Without an action, it is allowed. */
export function useCan(action: Action | undefined): Permission {
  const { unrestricted } = useSelf();
  const needed = action !== undefined && (!unrestricted || action.resource.api !== undefined);
  const { data, error } = useQuery({ queryKey: ['can', action], queryFn: () => review(action!), enabled: needed });
  // If the review fails, let the user try. The server authorizes the action itself.
  if (!needed || data?.allowed || (error && !data)) return { allowed: true, loading: false };
  return { allowed: false, reason: data?.reason, loading: !data };
}

/** Most actions that are reviewed at once. */
const MAX_REVIEWS = 20;

/** Asks the server about several actions. As with a failed review, those beyond the limit count as allowed. */
export function useCanEach(actions: Action[]): Permission[] {
  const { unrestricted } = useSelf();
  const reviewed = unrestricted && !actions.some(({ resource }) => resource.api) ? [] : actions.slice(0, MAX_REVIEWS);
  const queries = reviewed.map((action) => ({ queryKey: ['can', action], queryFn: () => review(action) }));
  const results = useQueries({ queries });
  return actions.map((_, index) => {
    const result = results[index];
    if (!result || (result.data?.allowed ?? result.error)) return { allowed: true, loading: false };
    return { allowed: false, reason: result.data?.reason, loading: !result.data };
  });
}

/** Returns why the user may take none of the actions, or undefined if one of them may be allowed. */
export function useDenialOfAll(actions: Action[]): string | undefined {
  const permissions = useCanEach(actions);
  return permissions.every(({ reason }) => reason) ? permissions[0]?.reason : undefined;
}
