import { defaultKeymap, history, historyKeymap } from '@codemirror/commands';
import { yaml } from '@codemirror/lang-yaml';
import { HighlightStyle, indentOnInput, syntaxHighlighting } from '@codemirror/language';
import { linter } from '@codemirror/lint';
import { unifiedMergeView } from '@codemirror/merge';
import { searchKeymap } from '@codemirror/search';
import { Annotation, EditorState, type Extension } from '@codemirror/state';
import { EditorView, keymap, lineNumbers } from '@codemirror/view';
import { tags } from '@lezer/highlight';
import { useEffect, useEffectEvent, useRef } from 'react';
import { parseDocument } from 'yaml';

export interface CodeMirrorProps {
  /** Accessible name. */
  label: string;
  value: string;
  onChange?: (value: string) => void;
  /** Text to compare with. */
  original?: string;
  minHeight?: number | string;
  /** Height at which the editor scrolls. The default is 70 % of the window. */
  maxHeight?: number | string;
  /** Turns the syntax check off, for text that becomes YAML only when a template is rendered. */
  unchecked?: boolean;
  invalid?: boolean;
}

const highlighting = HighlightStyle.define([
  { tag: [tags.propertyName, tags.definition(tags.propertyName)], color: 'var(--info)' },
  { tag: [tags.string, tags.special(tags.string)], color: 'var(--success)' },
  { tag: [tags.comment, tags.meta, tags.punctuation], color: 'var(--text-muted)' },
]);

const syntaxCheck = linter(({ state }) =>
  parseDocument(state.doc.toString(), { prettyErrors: false }).errors.map(({ pos, message }) => ({
    from: Math.min(pos[0], state.doc.length),
    to: Math.min(pos[1], state.doc.length),
    severity: 'error',
    message,
  })),
);

/** Marks a change that came from the `value` property, and must not be reported back. */
const external = Annotation.define<boolean>();

const cssLength = (length: number | string) => (typeof length === 'number' ? `${length}px` : length);

export default function CodeMirror(props: CodeMirrorProps) {
  const { label, value, original, minHeight = 0, maxHeight = '70dvh', unchecked } = props;
  const readOnly = !props.onChange;
  const parent = useRef<HTMLDivElement>(null);
  const view = useRef<EditorView>(null);
  const currentValue = useEffectEvent(() => value);
  const onChange = useEffectEvent((text: string) => props.onChange?.(text));

  useEffect(() => {
    // Tab is not bound, so that it moves the focus as on the rest of the page.
    const extensions: Extension[] = [
      [lineNumbers(), history(), indentOnInput(), yaml(), syntaxHighlighting(highlighting), EditorView.lineWrapping],
      keymap.of([...defaultKeymap, ...historyKeymap, ...searchKeymap]),
      EditorState.readOnly.of(readOnly),
      EditorView.contentAttributes.of({ 'aria-label': label, tabindex: '0' }),
      EditorView.theme({
        '&': { maxHeight: cssLength(maxHeight) },
        '.cm-content': { minHeight: cssLength(minHeight) },
      }),
      EditorView.updateListener.of(({ docChanged, transactions, state }) => {
        if (docChanged && !transactions.some((change) => change.annotation(external))) onChange(state.doc.toString());
      }),
      readOnly || unchecked ? [] : syntaxCheck,
      original === undefined
        ? []
        : unifiedMergeView({ original, mergeControls: false, collapseUnchanged: { margin: 4 } }),
    ];

    const editor = new EditorView({ parent: parent.current!, doc: currentValue(), extensions });
    view.current = editor;
    return () => editor.destroy();
  }, [label, original, readOnly, unchecked, minHeight, maxHeight]);

  useEffect(() => {
    const doc = view.current?.state.doc;
    if (!doc || doc.toString() === value) return;
    view.current?.dispatch({ changes: { from: 0, to: doc.length, insert: value }, annotations: external.of(true) });
  }, [value]);

  return <div ref={parent} />;
}
