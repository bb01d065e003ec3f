import type { ProjectSecret } from '@/api/resources';
import { setIn } from '@/lib/json';

/** Returns the names of the projects that a shared secret is granted to. */
export function grantedProjects({ spec }: ProjectSecret): string[] {
  return (spec?.projects ?? []).flatMap(({ name }) => name ?? []);
}

/** Returns the secret granted to `names`. A grant that remains keeps its UID, so it stays with the same project. */
export function withProjects(secret: ProjectSecret, names: string[]): ProjectSecret {
  const grants = names.map((name) => secret.spec?.projects?.find((grant) => grant.name === name) ?? { name });
  return setIn(secret, 'spec.projects', grants.length > 0 ? grants : undefined);
}
