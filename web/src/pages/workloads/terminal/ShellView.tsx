import { useEffect, useEffectEvent, useRef } from 'react';
import classes from '../workloads.module.css';
import { openShell, type ShellEvents } from './shell';

/** One shell session, which lasts as long as the component. It is loaded on demand, because xterm is large. */
export default function ShellView({ path, ...events }: ShellEvents & { path: string }) {
  const container = useRef<HTMLDivElement>(null);
  const onOpen = useEffectEvent(events.onOpen);
  const onEnd = useEffectEvent(events.onEnd);
  useEffect(
    () => openShell(container.current!, path, { onOpen: () => onOpen(), onEnd: (...result) => onEnd(...result) }),
    [path],
  );
  return (
    <div className={classes.terminal} role="group" aria-label="Terminal">
      <div ref={container} />
    </div>
  );
}
