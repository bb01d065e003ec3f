import type { OwnerRef } from '@/api/resources';

/** A user or a team. */
export interface Subject {
  kind: 'User' | 'Team';
  name: string;
}

export interface SubjectOption extends Subject {
  displayName?: string;
  /** True if the name is only what the user typed, and may not exist. */
  typed?: boolean;
}

/** Most options of each kind that a picker shows. Typing finds the others. */
const MAX_OPTIONS = 50;

export function fromOwner(owner: OwnerRef | null | undefined): Subject | undefined {
  if (owner?.user) return { kind: 'User', name: owner.user };
  return owner?.team ? { kind: 'Team', name: owner.team } : undefined;
}

export function toOwner({ kind, name }: Subject): OwnerRef {
  return kind === 'User' ? { user: name } : { team: name };
}

export function subjectKey({ kind, name }: Subject): string {
  return `${kind}/${name}`;
}

/** Returns the options of one kind for a search. With `allowTyped`, a valid name is offered even if it is unknown. */
export function subjectOptions(known: SubjectOption[], kind: Subject['kind'], search: string, allowTyped: boolean) {
  const text = search.trim().toLowerCase();
  const unique = new Map(known.filter((option) => option.kind === kind).map((option) => [option.name, option]));
  const options = [...unique.values()]
    .filter(({ name, displayName = '' }) => `${name} ${displayName}`.toLowerCase().includes(text))
    .sort((a, b) => Number(b.name === text) - Number(a.name === text) || a.name.localeCompare(b.name))
    .slice(0, MAX_OPTIONS);
  if (allowTyped && !unique.has(text) && /^[a-z0-9]([a-z0-9.-]*[a-z0-9])?$/.test(text)) {
    options.push({ kind, name: text, typed: true });
  }
  return options;
}
