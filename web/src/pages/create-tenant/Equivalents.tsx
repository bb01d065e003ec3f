import { SegmentedControl, Stack, Text } from '@mantine/core';
import { useState, type ReactNode } from 'react';
import { CodeBlock } from '@/components/CodeBlock';
import { YamlEditor } from '@/components/editor/YamlEditor';
import { Loading, Notice } from '@/components/states';
import { sentence } from '@/lib/format';
import { toYaml } from '@/lib/yaml';
import classes from './create.module.css';
import { computed, createCommand, toTenant, type Draft } from './draft';
import type { Preview } from './preview';

const MAX_HEIGHT = 'max(240px, 100dvh - 340px)';

interface Props {
  draft: Draft;
  preview: Preview | undefined;
  /** Takes the place of the computed `vcluster.yaml`, in the step in which the user writes it. */
  editor?: ReactNode;
}

/** What the draft amounts to: the definition that the server computes, the manifest and the command. */
export function Equivalents({ draft, preview, editor }: Props) {
  const [chosen, setChosen] = useState('');
  // The last valid definition stays while the user corrects a name, so that the page does not jump.
  const [valid, setValid] = useState(preview?.tenant);
  if (preview?.tenant && preview.tenant !== valid) setValid(preview.tenant);

  const objects = computed(valid, 'objects');
  const tabs = ['vcluster.yaml', ...(objects ? ['Objects'] : []), 'YAML', 'CLI'];
  const tab = tabs.includes(chosen) ? chosen : tabs[0];

  let content;
  if (tab === 'CLI') {
    content = <CodeBlock label="CLI equivalent" code={createCommand(draft)} maxHeight={MAX_HEIGHT} />;
  } else if (tab === 'vcluster.yaml' && editor) {
    content = editor;
  } else if (tab === 'YAML') {
    const manifest = toYaml(toTenant({ ...draft, name: draft.name || 'NAME' }));
    content = <CodeBlock label="YAML" code={manifest} maxHeight={MAX_HEIGHT} />;
  } else if (!preview) {
    content = <Loading />;
  } else if (!valid) {
    content = (
      <div className={classes.placeholder}>
        The computed vcluster.yaml appears here when the form is complete and valid.
      </div>
    );
  } else {
    const values = computed(valid, 'helmRelease.values') || '# Empty: every setting has its default.';
    const label = tab === 'Objects' ? 'Computed objects' : 'Computed vcluster.yaml';
    const text = tab === 'Objects' ? objects : values;
    content = (
      <>
        <YamlEditor label={label} value={text.trimEnd()} minHeight={180} maxHeight={MAX_HEIGHT} />
        <Text size="xs" c="dimmed">
          {preview.error ? 'Computed from the last valid input.' : 'Computed by the server, in a dry run.'}
        </Text>
      </>
    );
  }

  return (
    <Stack gap={8} miw={0}>
      <SegmentedControl size="xs" w="fit-content" aria-label="View as" data={tabs} value={tab} onChange={setChosen} />
      {content}
      {preview && preview.warnings.length > 0 && (
        <Notice tone="warning">
          {preview.warnings.map((warning) => (
            <div key={warning}>{/^\w+\./.test(warning) ? warning : sentence(warning)}</div>
          ))}
        </Notice>
      )}
    </Stack>
  );
}
