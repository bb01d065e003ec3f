import { Textarea, TextInput } from '@mantine/core';
import type { Project, Template } from '@/api/resources';
import type { Editor } from '@/components/editor/useEditor';
import { fromOwner, SubjectSelect, toOwner } from '../access/SubjectSelect';

/** The display name, description and owner of a project or a template. */
export function GeneralFields<T extends Project | Template>({ editor }: { editor: Editor<T> }) {
  const isProject = editor.original.kind === 'Project';
  return (
    <>
      <TextInput label="Display name" {...editor.text('spec.displayName')} />
      <Textarea label="Description" rows={2} {...editor.text('spec.description')} />
      <SubjectSelect
        label="Owner"
        description={isProject ? 'The owner is an admin of the project.' : 'The owner may edit the template.'}
        project={isProject && !editor.isNew ? editor.original.metadata.name : undefined}
        value={fromOwner(editor.draft.spec?.owner)}
        error={editor.errorAt('spec.owner')}
        onChange={(subject) => editor.set('spec.owner', toOwner(subject))}
      />
    </>
  );
}
