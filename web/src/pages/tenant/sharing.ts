import type { Tenant } from '@/api/resources';
import type { Subject } from '../access/subjects';

export type Rule = NonNullable<NonNullable<Tenant['spec']>['extraAccessRules']>[number];

/** One user or team of a rule. */
export interface Grant extends Subject {
  role: string;
  /** Position of the rule. */
  rule: number;
}

const LISTS = { User: 'users', Team: 'teams' } as const;

export function grantsOf(rules: Rule[] = []): Grant[] {
  return rules.flatMap((entry, rule) =>
    (['User', 'Team'] as const).flatMap((kind) =>
      (entry[LISTS[kind]] ?? []).map((name) => ({ kind, name, role: entry.clusterRole ?? '', rule })),
    ),
  );
}

/** Returns a rule that names one user or team. */
export function ruleFor({ kind, name }: Subject, role: string): Rule {
  return { [LISTS[kind]]: [name], clusterRole: role };
}

/** Returns the rules with one grant's role changed, or without the grant. Everyone else keeps their role. */
export function withRole(rules: Rule[], grant: Grant, role: string | undefined): Rule[] {
  const list = LISTS[grant.kind];
  const { [list]: names = [], ...rest } = rules[grant.rule] ?? {};
  const others = names.filter((name) => name !== grant.name);
  const remaining: Rule = others.length > 0 ? { ...rest, [list]: others } : rest;
  const kept = grantsOf([remaining]).length > 0 ? [remaining] : [];
  return rules.toSpliced(grant.rule, 1, ...kept, ...(role === undefined ? [] : [ruleFor(grant, role)]));
}
