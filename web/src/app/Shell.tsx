import { Burger } from '@mantine/core';
import { useDisclosure } from '@mantine/hooks';
import { Outlet } from '@tanstack/react-router';
import { lazy, Suspense, useEffect } from 'react';
import { monitorConnection } from '@/api/connection';
import { followOtherTabs, useSelf } from '@/api/session';
import { DialogHost } from '@/components/dialogHost';
import { ConnectionBanner, OwnRegion, useConnectionStatus } from './ConnectionStatus';
import classes from './Shell.module.css';
import { Sidebar } from './Sidebar';

const CommandPalette = lazy(() => import('./CommandPalette'));

let monitor: Promise<void> | undefined;

/** The frame around every page that needs a session. */
export function Shell() {
  // Nothing is shown until the session is known to be valid.
  const { subject } = useSelf();
  useEffect(() => followOtherTabs(subject), [subject]);
  useEffect(() => {
    monitor ??= monitorConnection();
  }, []);

  const status = useConnectionStatus();
  const [menuOpen, menu] = useDisclosure();

  return (
    <div className={classes.shell} data-menu-open={menuOpen || undefined}>
      <a className={classes.skip} href="#content">
        Skip to content
      </a>
      <Sidebar status={status} onNavigate={menu.close} />
      <main id="content" className={classes.main}>
        <Burger className={classes.burger} size="sm" opened={menuOpen} onClick={menu.toggle} aria-label="Menu" />
        <ConnectionBanner status={status} />
        {status.label === 'Stale' && <OwnRegion />}
        <div className={classes.content} data-stale={status.problem ? true : undefined}>
          <Outlet />
        </div>
      </main>
      <DialogHost />
      <Suspense>
        <CommandPalette />
      </Suspense>
    </div>
  );
}
