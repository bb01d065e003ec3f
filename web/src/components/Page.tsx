import { Group, Title } from '@mantine/core';
import { useDocumentTitle } from '@mantine/hooks';
import { ChevronRight } from 'lucide-react';
import { Fragment, Suspense, type ReactNode } from 'react';
import type { ObjectState } from '@/api/live';
import { useRouteParams } from '@/lib/navigation';
import { None } from './Age';
import { PlainLink } from './AppLink';
import classes from './components.module.css';
import { ErrorState, Loading } from './states';

export type Fact = [label: string, value: ReactNode];

export interface PageProps {
  title: string;
  /** Status next to the title. */
  badge?: ReactNode;
  description?: ReactNode;
  /** The pages above this one. */
  breadcrumbs?: { label: string; to: string }[];
  actions?: ReactNode;
  /** Key figures under the title. */
  facts?: Fact[];
  children?: ReactNode;
}

/** The layout of every page: a header, and children that are stacked below it. */
export function Page({ title, badge, description, breadcrumbs, actions, facts, children }: PageProps) {
  useDocumentTitle(`${title} · Hanse`);
  return (
    <div className={classes.page}>
      <header>
        {breadcrumbs && (
          <nav aria-label="Breadcrumbs" className={classes.breadcrumbs}>
            {breadcrumbs.map(({ label, to }) => (
              <Fragment key={to}>
                <PlainLink to={to}>{label}</PlainLink>
                <ChevronRight size={12} aria-hidden />
              </Fragment>
            ))}
          </nav>
        )}
        <div className={classes.titleRow}>
          <div>
            <Group gap={10} mih={32}>
              <Title order={1}>{title}</Title>
              {badge}
            </Group>
            {description && <div className={classes.description}>{description}</div>}
          </div>
          {actions && <div className={classes.actions}>{actions}</div>}
        </div>
        {facts && <Facts facts={facts} inline />}
      </header>
      {children}
    </div>
  );
}

interface ObjectPageProps<T> extends Pick<PageProps, 'title' | 'breadcrumbs'> {
  state: ObjectState<T>;
  /** Renders the `Page` once the object is loaded. */
  children: (object: T) => ReactNode;
}

/** The page of one object, while it loads or if it cannot be shown. */
export function ObjectPage<T>({ state, children, ...header }: ObjectPageProps<T>) {
  if (state.data) return children(state.data);
  return <Page {...header}>{state.error ? <ErrorState error={state.error} /> : <Loading />}</Page>;
}

export interface Tab {
  /** Last segment of the tab's URL. The first tab has none. */
  id: string;
  label: string;
  count?: number;
  content: ReactNode;
}

/** Tabs that are links. The route parameter `tab` selects one, and `base` is the page's path without it. */
export function PageTabs({ base, tabs }: { base: string; tabs: Tab[] }) {
  const { tab } = useRouteParams();
  const active = tabs.find(({ id }) => id === tab) ?? tabs[0];
  return (
    <>
      <nav aria-label="Tabs" className={classes.tabs}>
        {tabs.map(({ id, label, count }, index) => (
          <PlainLink key={id} to={index === 0 ? base : `${base}/${id}`} data-active={id === active?.id || undefined}>
            {label}
            {count !== undefined && <span className={classes.count}>{count}</span>}
          </PlainLink>
        ))}
      </nav>
      <Suspense key={active?.id} fallback={<Loading />}>
        {active?.content}
      </Suspense>
    </>
  );
}

interface CardProps {
  title?: string;
  description?: ReactNode;
  actions?: ReactNode;
  /** Removes the padding, for a table or a list that spans the card. */
  flush?: boolean;
  children: ReactNode;
}

/** A bordered section of a page. */
export function Card({ title, description, actions, flush, children }: CardProps) {
  return (
    <section className={classes.card} aria-label={title} data-flush={flush || undefined}>
      {title && (
        <div className={classes.cardHeader}>
          <div>
            <Title order={2}>{title}</Title>
            {description && <div className={classes.description}>{description}</div>}
          </div>
          {actions && <div className={classes.actions}>{actions}</div>}
        </div>
      )}
      <div className={classes.cardBody}>{children}</div>
    </section>
  );
}

/** Labelled values, as rows or side by side. */
export function Facts({ facts, inline }: { facts: Fact[]; inline?: boolean }) {
  return (
    <dl className={inline ? classes.inlineFacts : classes.facts}>
      {facts.map(([label, value]) => (
        <div key={label}>
          <dt>{label}</dt>
          <dd>{value === 0 || value ? value : <None />}</dd>
        </div>
      ))}
    </dl>
  );
}
