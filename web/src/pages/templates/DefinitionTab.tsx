import { Group, Select, SimpleGrid, Stack, Text, TextInput } from '@mantine/core';
import { GitBranchPlus, Lock } from 'lucide-react';
import { useEffect, useEffectEvent, useState } from 'react';
import { useList } from '@/api/live';
import { TEMPLATES, TENANTS, type Template } from '@/api/resources';
import { useCan } from '@/api/session';
import { ActionButton } from '@/components/actions';
import { ObjectForm } from '@/components/editor/ObjectForm';
import { useEditor, type Editor } from '@/components/editor/useEditor';
import { YamlEditor } from '@/components/editor/YamlEditor';
import { notifySuccess } from '@/components/notify';
import { Card } from '@/components/Page';
import { Loading, Notice } from '@/components/states';
import { plural } from '@/lib/format';
import { useSearchParams } from '@/lib/navigation';
import { versionChoices, versionsOf } from '../create-tenant/versions';
import { changeTemplate } from './actions';
import { ContentFields, useContentViews } from './ContentFields';
import { Preview } from './Preview';
import { branch, comparableParts, contentAt, contentPath, followers, indexOf, listVersions } from './versioning';

export function DefinitionTab({ template }: { template: Template }) {
  const { allowed, loading, reason } = useCan(changeTemplate(template));
  if (loading) return <Loading />;
  return allowed && template.metadata.uid ? (
    <Editable template={template} />
  ) : (
    <ReadOnly template={template} reason={reason} />
  );
}

function VersionSelect({ template, index }: { template: Template; index: number }) {
  const [, update] = useSearchParams();
  if (index < 0) return <Text c="dimmed">This template has no versions.</Text>;
  return (
    <Select
      aria-label="Version"
      w={170}
      data={versionChoices(template)[0]?.items}
      value={contentAt(template, index).version}
      onChange={(version) => update({ version: version ?? undefined })}
    />
  );
}

function Editable({ template }: { template: Template }) {
  const editor = useEditor(TEMPLATES, template);
  const [params, update] = useSearchParams();

  const { draft, original } = editor;
  const count = listVersions(draft).length;
  const isPublishing = count > listVersions(original).length;
  const index = isPublishing ? count - 1 : indexOf(draft, params.version);
  const version = String(contentAt(draft, index).version ?? '');
  const startVersion = () => editor.setDraft(branch(original, draft, index));

  // Other tabs link here to start a version.
  const followLink = useEffectEvent(() => {
    if (!isPublishing) startVersion();
    update({ publish: undefined });
  });
  useEffect(() => {
    if (params.publish) followLink();
  }, [params.publish]);

  const onSaved = () => {
    notifySuccess(isPublishing ? `Published version ${version}.` : `Saved ${template.metadata.name}.`);
    update({ version });
  };

  return (
    <Card>
      <Group gap={12} mb={16} align={isPublishing ? 'start' : 'center'}>
        {isPublishing ? (
          <TextInput label="New version" required w={170} {...editor.text(`${contentPath(index)}.version`)} />
        ) : (
          <VersionSelect template={original} index={indexOf(original, version)} />
        )}
        <Impact editor={editor} version={index < 0 ? undefined : version} isPublishing={isPublishing} />
        {!isPublishing && (
          <ActionButton variant="default" icon={GitBranchPlus} onClick={startVersion}>
            {editor.dirty ? 'Move changes to a new version' : 'New version'}
          </ActionButton>
        )}
      </Group>
      <ObjectForm
        editor={editor}
        {...useContentViews(editor, index)}
        submitLabel={isPublishing ? `Publish ${version}` : 'Save'}
        onSaved={onSaved}
      >
        <ContentFields editor={editor} index={index} />
      </ObjectForm>
    </Card>
  );
}

/** Says how many tenant clusters saving the version would change. */
function Impact({
  editor,
  version,
  isPublishing,
}: {
  editor: Editor<Template>;
  version?: string;
  isPublishing: boolean;
}) {
  const tenants = useList(TENANTS).items;
  const versions = listVersions(editor.draft).map((entry) => ({ version: String(entry.version ?? '') }));
  const count = followers({ metadata: editor.original.metadata, spec: { versions } }, version, tenants).length;
  const action = isPublishing ? 'Publishing' : 'Saving a change';
  return (
    <Text flex={1} miw={200} mt={isPublishing ? 30 : 0} c={count > 0 && editor.dirty ? 'var(--warning)' : 'dimmed'}>
      {action} updates{' '}
      {count > 0 ? `${plural(count, 'tenant cluster')} in a rollout.` : 'none of the tenant clusters that you can see.'}
    </Text>
  );
}

function ReadOnly({ template, reason }: { template: Template; reason?: string }) {
  const [params] = useSearchParams();
  const [given, setGiven] = useState('');

  const index = indexOf(template, params.version);
  const content = contentAt(template, index);
  const texts = Object.entries(comparableParts(content)).filter(([title, text]) => text && title !== 'Parameters');

  return (
    <>
      <Notice
        tone="neutral"
        icon={Lock}
        action={versionsOf(template).length > 0 && <VersionSelect template={template} index={index} />}
      >
        You can read this template, but not change it. {reason}
      </Notice>
      <SimpleGrid cols={{ base: 1, md: texts.length > 0 ? 2 : 1 }} style={{ alignItems: 'start' }}>
        <Card title="Parameters and result">
          <Preview content={content} given={given} onChange={setGiven} />
        </Card>
        <Stack>
          {texts.map(([title, text]) => (
            <Card key={title} title={title}>
              <YamlEditor label={title} value={text} maxHeight={420} />
            </Card>
          ))}
        </Stack>
      </SimpleGrid>
    </>
  );
}
