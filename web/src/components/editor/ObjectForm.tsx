import { Box, Button, Drawer, Group, Input, SegmentedControl, Stack, Text } from '@mantine/core';
import { CatchBoundary, useBlocker } from '@tanstack/react-router';
import { useRef, useState, type FormEvent, type ReactNode } from 'react';
import { toManifest, type KubeObject } from '@/api/resources';
import { EditConflict } from '@/api/write';
import { sentence } from '@/lib/format';
import { applyPatch, isEqual, isObject, mergePatch } from '@/lib/json';
import { kubectlApply, kubectlPatch, parseManifests, toYaml } from '@/lib/yaml';
import { ActionButton } from '../actions';
import { CodeBlock } from '../CodeBlock';
import { notifySuccess } from '../notify';
import { ErrorNotice, Notice } from '../states';
import classes from './editor.module.css';
import type { Editor } from './useEditor';
import { YamlEditor } from './YamlEditor';

export interface ObjectFormProps<T extends KubeObject> {
  editor: Editor<T>;
  /** The fields. Without any, the form is only the YAML editor. */
  children?: ReactNode;
  /** The equivalent `hanse` command. The default applies the YAML with kubectl. */
  cli?: string;
  /** Hides secrets from the YAML, the diff and the command. The YAML is then read-only. */
  redact?: (object: T) => T;
  /** Further views on the right, by label, such as an editor for one long field. They come before the YAML. */
  views?: Record<string, ReactNode>;
  /** Label of the view that is shown until the user chooses one. The default is the first. */
  defaultView?: string;
  submitLabel?: string;
  /** Why the draft cannot be saved yet, for what the server does not check. */
  incomplete?: string;
  /** Called after saving. The default shows a notification. */
  onSaved?: (saved: T) => void;
  onCancel?: () => void;
}

export const DISCARD_QUESTION = 'Discard your unsaved changes?';

/** A form with its fields on the left, and the same object as YAML, as a diff and as a command on the right. */
export function ObjectForm<T extends KubeObject>(props: ObjectFormProps<T>) {
  const { editor, children, onCancel, onSaved = (saved) => notifySuccess(`Saved ${saved.metadata.name}.`) } = props;
  const yaml = useYamlText(editor);
  const unsaved = editor.dirty || yaml.error !== undefined;

  // `onSaved` may navigate before the form has rendered as saved.
  const leaving = useRef(false);
  useBlocker({
    shouldBlockFn: ({ current, next }) =>
      current.pathname !== next.pathname && !leaving.current && !confirm(DISCARD_QUESTION),
    enableBeforeUnload: true,
    disabled: !unsaved,
  });

  const save = async (overwrite: boolean) => {
    const saved = await editor.save({ overwrite });
    if (!saved) return;
    leaving.current = true;
    onSaved(saved);
    setTimeout(() => (leaving.current = false), 1000);
  };

  let disabledReason: string | false = props.incomplete ?? (!editor.isNew && !editor.dirty && 'Nothing has changed.');
  if (yaml.error) disabledReason = 'Correct the YAML first.';

  const submit = (event: FormEvent) => {
    event.preventDefault();
    if (event.target === event.currentTarget && !disabledReason && !editor.saving) void save(false);
  };

  const discard = () => {
    editor.reset();
    yaml.reset();
    onCancel?.();
  };

  return (
    <form onSubmit={submit} noValidate>
      <div className={classes.split}>
        {children && (
          <CatchBoundary getResetKey={() => yaml.text} errorComponent={UnusableFields}>
            <Stack gap="sm">{children}</Stack>
          </CatchBoundary>
        )}
        <Equivalents {...props} yaml={yaml} />
      </div>
      <div className={classes.footer}>
        <SaveError editor={editor} onOverwrite={() => save(true)} onDiscard={discard} />
        <Group gap="xs" justify="end">
          {unsaved && !editor.isNew && (
            <Text c="dimmed" mr="auto">
              You have unsaved changes.
            </Text>
          )}
          {(onCancel || unsaved) && (
            <Button variant="default" onClick={discard}>
              {onCancel ? 'Cancel' : 'Discard'}
            </Button>
          )}
          <ActionButton
            type="submit"
            requires={editor.requires}
            disabledReason={disabledReason}
            loading={editor.saving}
          >
            {props.submitLabel ?? (editor.isNew ? 'Create' : 'Save')}
          </ActionButton>
        </Group>
      </div>
    </form>
  );
}

function UnusableFields() {
  return <Notice tone="warning">The fields cannot be shown, because a value in the YAML has the wrong type.</Notice>;
}

/** An `ObjectForm` in a drawer. Render it only while it is open, for example when the URL has `?create=true`. */
export function FormDrawer<T extends KubeObject>(
  props: ObjectFormProps<T> & { title: string; warning?: string; onClose: () => void },
) {
  const { title, warning, onClose, ...form } = props;
  const close = () => (!form.editor.dirty || confirm(DISCARD_QUESTION)) && onClose();
  return (
    <Drawer opened onClose={close} title={title} size="min(960px, 92vw)">
      {warning && (
        <Box mb="sm">
          <Notice tone="warning">{warning}</Notice>
        </Box>
      )}
      <ObjectForm onCancel={onClose} onSaved={onClose} {...form} />
    </Drawer>
  );
}

interface YamlText {
  text: string;
  error?: string;
  onChange: (text: string) => void;
  reset: () => void;
}

/** Keeps the YAML as the user typed it, with comments and mistakes, until a field changes the draft. */
function useYamlText<T extends KubeObject>({ draft, setDraft }: Editor<T>): YamlText {
  const [typed, setTyped] = useState<{ text: string; draft: T; error?: string }>();
  const current = typed && isEqual(typed.draft, draft) ? typed : undefined;
  const onChange = (text: string) => {
    try {
      const [parsed = {}, second] = parseManifests(text);
      if (second) throw new Error('The text must have only one document.');
      if (!isObject(parsed.metadata) || typeof parsed.metadata.name !== 'string') {
        throw new Error('metadata.name must be a string.');
      }
      setTyped({ text, draft: parsed as unknown as T });
      setDraft(parsed as unknown as T);
    } catch (error) {
      setTyped({ text, draft, error: (error as Error).message.split('\n')[0] });
      // An edit has begun, so the draft must stop following the live object.
      setDraft(draft);
    }
  };
  return { text: current?.text ?? toYaml(draft), error: current?.error, onChange, reset: () => setTyped(undefined) };
}

function Equivalents<T extends KubeObject>(props: ObjectFormProps<T> & { yaml: YamlText }) {
  const { editor, cli, redact, yaml, views = {}, defaultView } = props;
  const [chosen, setTab] = useState<string>();

  const shown = (object: T) => redact?.(object) ?? object;
  // After a conflict, the diff shows what overwriting would do to the latest object.
  const latest = editor.error instanceof EditConflict ? toManifest(editor.error.latest as T) : undefined;
  const after = () => (latest ? applyPatch(latest, mergePatch(editor.original, editor.draft)) : editor.draft);
  const kubectl = () =>
    editor.isNew ? kubectlApply(shown(editor.draft)) : kubectlPatch(shown(editor.original), shown(editor.draft));

  const tabs = [...Object.keys(views), ...(editor.isNew ? ['YAML', 'CLI'] : ['YAML', 'Changes', 'CLI'])];
  const tab = chosen ?? defaultView ?? tabs[0] ?? 'YAML';

  return (
    <Stack gap={8} miw={0}>
      <SegmentedControl size="xs" w="fit-content" aria-label="View as" data={tabs} value={tab} onChange={setTab} />
      <CatchBoundary key={tab} getResetKey={() => yaml.text} errorComponent={UnusableFields}>
        {views[tab]}
      </CatchBoundary>
      {tab === 'YAML' && (
        <YamlEditor
          label="YAML"
          value={redact ? toYaml(redact(editor.draft)) : yaml.text}
          onChange={redact ? undefined : yaml.onChange}
          invalid={yaml.error !== undefined}
          minHeight={180}
          maxHeight={props.children ? '60dvh' : 'calc(100dvh - 200px)'}
        />
      )}
      {yaml.error && <Input.Error role="alert">{yaml.error}</Input.Error>}
      {tab === 'Changes' && !editor.dirty && <Text c="dimmed">Nothing has changed yet.</Text>}
      {tab === 'Changes' && editor.dirty && (
        <YamlEditor
          label="Changes"
          original={toYaml(shown(latest ?? editor.original))}
          value={toYaml(shown(after()))}
        />
      )}
      {tab === 'CLI' && <CodeBlock label="CLI equivalent" code={cli ?? kubectl()} maxHeight="60dvh" />}
    </Stack>
  );
}

interface SaveErrorProps<T extends KubeObject> {
  editor: Editor<T>;
  onOverwrite: () => void;
  onDiscard: () => void;
}

/** Shows why saving failed, apart from what the fields show. It must come after the fields. */
export function SaveError<T extends KubeObject>({ editor, onOverwrite, onDiscard }: SaveErrorProps<T>) {
  const { error } = editor;
  if (error instanceof EditConflict) {
    const choices = (
      <Group gap="xs">
        <Button variant="default" onClick={onDiscard}>
          Keep theirs
        </Button>
        <Button variant="default" onClick={onOverwrite}>
          Overwrite with mine
        </Button>
      </Group>
    );
    return (
      <Notice tone="danger" title={error.message} action={choices}>
        Your edit is still here. Changes shows how it differs from theirs.
      </Notice>
    );
  }

  if (!error?.causes.length) return <ErrorNotice error={error} />;
  const others = editor.otherErrors();
  return (
    <Notice
      tone="danger"
      title={others.length > 0 ? 'Nothing was saved' : 'Nothing was saved. Correct the marked fields.'}
    >
      {others.map(({ field, message }) => (
        <div key={field + message}>
          {field}: {sentence(message)}
        </div>
      ))}
    </Notice>
  );
}
