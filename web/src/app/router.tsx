import { Button } from '@mantine/core';
import { createRootRoute, createRoute, createRouter, lazyRouteComponent } from '@tanstack/react-router';
import { Compass, TriangleAlert } from 'lucide-react';
import { ApiError, sessionEnded } from '@/api/client';
import { queryClient } from '@/api/live';
import { requireSignIn } from '@/api/session';
import { AppLink } from '@/components/AppLink';
import { Page } from '@/components/Page';
import { EmptyState, Loading } from '@/components/states';
import { sentence } from '@/lib/format';
import { OwnRegion } from './ConnectionStatus';
import { PUBLIC_ROUTES, ROUTES } from './routes';
import { Shell } from './Shell';

function NotFoundPage() {
  return (
    <Page title="Page not found">
      <EmptyState icon={Compass} title="There is no page at this address">
        <AppLink to="/">Go to the overview</AppLink>
      </EmptyState>
    </Page>
  );
}

/** Shown in place of a page that threw an error, or whose script an upgrade of the server has replaced. */
function ErrorPage({ error }: { error: unknown }) {
  if (sessionEnded.get()) return <Loading />;
  const reload = <Button onClick={() => location.reload()}>Reload</Button>;
  return (
    <>
      {ApiError.from(error).code >= 500 && <OwnRegion />}
      <EmptyState icon={TriangleAlert} title="This page could not be shown" action={reload}>
        {sentence(error instanceof Error ? error.message : String(error))}
      </EmptyState>
    </>
  );
}

const root = createRootRoute();
const shell = createRoute({ getParentRoute: () => root, id: 'shell', component: Shell });
const pages = Object.entries(ROUTES).map(([path, load]) =>
  createRoute({
    getParentRoute: () => shell,
    path,
    component: lazyRouteComponent(load),
    // A page starts afresh for another object, so that an unsaved edit never moves to it.
    remountDeps: ({ params }) => ({ ...params, tab: undefined }),
  }),
);
const notFound = createRoute({ getParentRoute: () => shell, path: '$', component: NotFoundPage });
const publicPages = Object.entries(PUBLIC_ROUTES).map(([path, load]) =>
  createRoute({ getParentRoute: () => root, path, component: lazyRouteComponent(load) }),
);

export const router = createRouter({
  routeTree: root.addChildren([shell.addChildren([...pages, notFound]), ...publicPages]),
  basepath: '/ui',
  defaultPreload: 'intent',
  defaultErrorComponent: ErrorPage,
  defaultPendingComponent: Loading,
  defaultPendingMinMs: 0,
  // Search parameters are plain strings. The default would read them as JSON.
  parseSearch: (search) => Object.fromEntries(new URLSearchParams(search)),
  stringifySearch: (search) => (Object.keys(search).length > 0 ? `?${new URLSearchParams(search)}` : ''),
});

sessionEnded.subscribe(() => {
  const path = location.pathname.replace(/^\/ui/, '');
  if (path in PUBLIC_ROUTES) return;
  requireSignIn(path + location.search, queryClient.getQueryData(['self']) !== undefined);
});

// The Back button must not restore a page from memory, because its session may have ended since.
addEventListener('pageshow', ({ persisted }) => persisted && location.reload());
