import { Button } from '@mantine/core';
import { useVirtualizer } from '@tanstack/react-virtual';
import { ArrowDown } from 'lucide-react';
import { memo, useLayoutEffect, useRef, useState, type UIEvent } from 'react';
import type { LogLine } from './buffer';
import classes from './logs.module.css';
import { severity, spans } from './spans';

/** Height of a line that is not wrapped, in pixels. It must match the style sheet. */
const LINE_HEIGHT = 19;

interface Props {
  label: string;
  lines: LogLine[];
  filter: string;
  wrap: boolean;
  timestamps: boolean;
}

/** The lines that are in view. It stays at the end of the log until the user scrolls up. */
export function LogLines({ label, lines: latest, filter, wrap, timestamps }: Props) {
  const scroller = useRef<HTMLDivElement>(null);
  const lastTop = useRef(0);

  // While the user reads further up, the lines stay as they are. Dropping old ones would move the text.
  const [held, setHeld] = useState<LogLine[]>();
  const lines = held ?? latest;
  const virtualizer = useVirtualizer({
    count: lines.length,
    getScrollElement: () => scroller.current,
    estimateSize: () => LINE_HEIGHT,
    getItemKey: (index) => lines[index]?.number ?? index,
    overscan: 20,
  });

  const total = virtualizer.getTotalSize();
  const height = virtualizer.scrollRect?.height;
  useLayoutEffect(() => {
    if (!held && scroller.current) scroller.current.scrollTop = scroller.current.scrollHeight;
  }, [held, lines, total, height]);

  const onScroll = ({ currentTarget: { scrollTop, scrollHeight, clientHeight } }: UIEvent) => {
    if (scrollHeight - scrollTop - clientHeight < LINE_HEIGHT) setHeld(undefined);
    else if (scrollTop < lastTop.current) setHeld(lines);
    lastTop.current = scrollTop;
  };

  const items = virtualizer.getVirtualItems();
  return (
    <>
      <div
        ref={scroller}
        className={classes.scroller}
        role="log"
        aria-live="off"
        aria-label={label}
        tabIndex={0}
        onScroll={onScroll}
      >
        <div
          className={classes.lines}
          data-wrap={wrap || undefined}
          style={{ height: total, paddingTop: items[0]?.start }}
        >
          {items.map(({ key, index }) => (
            <div key={key} data-index={index} ref={virtualizer.measureElement}>
              <Line line={lines[index] as LogLine} filter={filter} timestamps={timestamps} />
            </div>
          ))}
        </div>
      </div>
      {held && (
        <Button
          className={classes.jump}
          variant="default"
          leftSection={<ArrowDown size={14} />}
          onClick={() => setHeld(undefined)}
        >
          Jump to the end
        </Button>
      )}
    </>
  );
}

const Line = memo(function Line({ line, filter, timestamps }: { line: LogLine; filter: string; timestamps: boolean }) {
  return (
    <div className={classes.line} data-severity={severity(line.text)}>
      {timestamps && line.time && <span className={classes.time}>{line.time.replace(/(\.\d{3})\d+/, '$1')} </span>}
      {spans(line, filter).map(({ text, hue, bold, match }, index) => {
        const Tag = match ? 'mark' : 'span';
        return (
          <Tag key={index} data-hue={hue} data-bold={bold || undefined}>
            {text}
          </Tag>
        );
      })}
    </div>
  );
});
