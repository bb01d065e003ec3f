import { lazy, Suspense } from 'react';
import { Loading } from '../states';
import classes from './editor.module.css';
import type { CodeMirrorProps } from './CodeMirror';

const CodeMirror = lazy(() => import('./CodeMirror'));

/** An editor for YAML, which is read-only without `onChange`. With `original`, it shows a unified diff against that. */
export function YamlEditor(props: CodeMirrorProps) {
  return (
    <div className={classes.editor} data-invalid={props.invalid || undefined}>
      <Suspense fallback={<Loading />}>
        <CodeMirror {...props} />
      </Suspense>
    </div>
  );
}
