import { ActionIcon, CopyButton, Tooltip } from '@mantine/core';
import { Check, Copy } from 'lucide-react';
import classes from './components.module.css';

/** An icon button that copies text. `label` names the text, as in "Copy access key". */
export function CopyIcon({ text, label }: { text: string; label: string }) {
  return (
    <CopyButton value={text}>
      {({ copied, copy }) => (
        <Tooltip label={copied ? 'Copied' : 'Copy'}>
          <ActionIcon size={26} aria-label={`Copy ${label}`} onClick={copy}>
            {copied ? <Check size={14} /> : <Copy size={14} />}
          </ActionIcon>
        </Tooltip>
      )}
    </CopyButton>
  );
}

/** A command or other text to copy. `label` is its accessible name. */
export function CodeBlock({ code, label, maxHeight }: { code: string; label: string; maxHeight?: number | string }) {
  return (
    <div className={classes.code}>
      <pre role="group" aria-label={label} tabIndex={0} style={{ maxHeight }}>
        {code}
      </pre>
      <CopyIcon text={code} label={label} />
    </div>
  );
}
