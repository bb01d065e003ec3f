import { Input, SegmentedControl, Text } from '@mantine/core';
import { useState } from 'react';
import type { Template } from '@/api/resources';
import type { Editor } from '@/components/editor/useEditor';
import { YamlEditor } from '@/components/editor/YamlEditor';
import { useSearchParams } from '@/lib/navigation';
import { GuidedFields } from './GuidedFields';
import { ParameterEditor } from './ParameterEditor';
import { Preview } from './Preview';
import { contentAt, contentPath, OBJECTS, VALUES } from './versioning';

interface ContentProps {
  editor: Editor<Template>;
  /** Position of the version in `spec.versions`, or -1 for a template without versions. */
  index: number;
}

/** The left half of a template's form: the guided settings or the parameters of one version. */
export function ContentFields({ editor, index }: ContentProps) {
  const [{ section }, update] = useSearchParams();
  const count = contentAt(editor.draft, index).parameters?.length ?? 0;
  return (
    <>
      <SegmentedControl
        size="xs"
        w="fit-content"
        aria-label="Section"
        data={[
          { value: 'configuration', label: 'Configuration' },
          { value: 'parameters', label: `Parameters (${count})` },
        ]}
        value={section === 'parameters' ? section : 'configuration'}
        onChange={(value) => update({ section: value === 'parameters' ? value : undefined })}
      />
      {section === 'parameters' ? (
        <ParameterEditor key={index} editor={editor} path={`${contentPath(index)}.parameters`} />
      ) : (
        <GuidedFields key={index} editor={editor} path={contentPath(index)} />
      )}
    </>
  );
}

/** Returns the properties of an `ObjectForm` that add the texts of one version, and its preview, to the right half. */
export function useContentViews(editor: Editor<Template>, index: number) {
  const [{ section }] = useSearchParams();
  const [given, setGiven] = useState('');
  const text = (label: string, field: string, hint: string) => (
    <TemplateText key={index} editor={editor} path={`${contentPath(index)}.${field}`} label={label} hint={hint} />
  );
  return {
    defaultView: section === 'parameters' ? 'Preview' : undefined,
    views: {
      'vcluster.yaml': text('vcluster.yaml', VALUES, 'The configuration of the control plane.'),
      Objects: text('Objects', OBJECTS, 'Manifests that are applied inside the tenant cluster, and kept in sync.'),
      Preview: <Preview content={contentAt(editor.draft, index)} given={given} onChange={setGiven} />,
    },
  };
}

/** The editor for a text of a template, which may contain expressions. */
export function TemplateText({
  editor,
  path,
  label,
  hint,
}: {
  editor: Editor<Template>;
  path: string;
  label: string;
  hint: string;
}) {
  const { value, error, onChange } = editor.text(path);
  return (
    <>
      <YamlEditor
        label={label}
        value={value}
        onChange={onChange}
        invalid={Boolean(error)}
        minHeight={380}
        maxHeight="60dvh"
        unchecked
      />
      {error && <Input.Error>{error}</Input.Error>}
      <Text size="xs" c="dimmed">
        {hint} Insert a parameter with <code style={{ whiteSpace: 'nowrap' }}>{'{{ .Values.NAME | quote }}'}</code>.
      </Text>
    </>
  );
}
