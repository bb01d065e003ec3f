import type { ReactNode } from 'react';
import classes from './components.module.css';

/** Longest text that is marked up. A tenant's message could otherwise become any number of elements. */
const MAX_LENGTH = 4000;

/** A text in which pairs of backticks mark code. Anything but a string is shown as it is. */
export function Prose({ text }: { text: ReactNode }) {
  if (typeof text !== 'string' || text.length > MAX_LENGTH) return text;
  return text.split(/`([^`]*)`/).map((part, index) =>
    index % 2 ? (
      <code key={index} className={classes.inlineCode}>
        {part}
      </code>
    ) : (
      part
    ),
  );
}
