import { useDocumentTitle } from '@mantine/hooks';
import type { ReactNode } from 'react';
import { Logo } from '@/components/Logo';
import { Illustration } from './Illustration';
import classes from './sign-in.module.css';

interface FrameProps {
  title: string;
  description?: ReactNode;
  children: ReactNode;
}

/** The layout of the pages that need no session. */
export function Frame({ title, description, children }: FrameProps) {
  useDocumentTitle(`${title} · Hanse`);
  return (
    <div className={classes.frame}>
      <div className={classes.side}>
        <header className={classes.brand}>
          <Logo size={28} />
          Hanse
        </header>
        <main className={classes.main}>
          <div>
            <h1>{title}</h1>
            {description && <p className={classes.muted}>{description}</p>}
          </div>
          {children}
        </main>
        <footer className={classes.host}>{location.host}</footer>
      </div>
      <aside className={classes.poster} aria-label="About Hanse">
        <Illustration />
        <div>
          <strong>A Kubernetes cluster for every team</strong>
          <p className={classes.muted}>One control plane across your regions, which keeps working when one fails.</p>
        </div>
      </aside>
    </div>
  );
}
