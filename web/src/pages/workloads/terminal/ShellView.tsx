import { useEffect, useEffectEvent, useRef } from 'react';
import classes from '../workloads.module.css';
import { openShell, type ShellEvents } from './shell';

/** One shell session, which lasts as long as the component. It is loaded on demand, because xterm is large. */
export default function ShellView({ path, container, ...events }: ShellEvents & { path: string; container: string }) {
  const element = useRef<HTMLDivElement>(null);
  const onOpen = useEffectEvent(events.onOpen);
  const onEnd = useEffectEvent(events.onEnd);
  useEffect(
    () =>
      openShell(element.current!, path, container, { onOpen: () => onOpen(), onEnd: (...result) => onEnd(...result) }),
    [path, container],
  );
  return (
    <div className={classes.terminal} role="group" aria-label="Terminal">
      <div ref={element} />
    </div>
  );
}
