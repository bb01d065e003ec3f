import { Select, Stack, Switch, TagsInput } from '@mantine/core';
import { useList } from '@/api/live';
import { CLUSTERS, SPACE_TEMPLATES, TEMPLATES, type KubeObject, type Project, type Resource } from '@/api/resources';
import { useCan } from '@/api/session';
import type { Editor } from '@/components/editor/useEditor';
import {
  ALL,
  allowedClusters,
  allowedSpaceTemplates,
  templatePolicy,
  toAllowedTemplates,
  withSpaceTemplates,
  type TemplatePolicy,
} from './policy';

/** Returns the names of the objects of a kind, or none if the user may not list them. */
export function useNames<T extends KubeObject>(resource: Resource<T>): string[] {
  const enabled = useCan({ verb: 'list', resource }).allowed;
  return useList(resource, { enabled }).items.map(({ metadata }) => metadata.name);
}

interface AllowListProps {
  /** What is allowed, in the plural. */
  noun: string;
  value: string[];
  suggestions: string[];
  /** Consequence of an empty list. */
  whenEmpty: string;
  error?: string;
  onChange: (names: string[]) => void;
}

export function AllowList({ noun, value, suggestions, whenEmpty, error, onChange }: AllowListProps) {
  const allowsAll = value.includes(ALL);
  const named = value.filter((name) => name !== ALL);

  return (
    <Stack gap={8} mt={8}>
      <Switch
        label={`Allow all ${noun}`}
        description="Includes those that are added later."
        checked={allowsAll}
        error={allowsAll && error}
        onChange={() => onChange(allowsAll ? named : [ALL, ...named])}
      />
      {!allowsAll && (
        <TagsInput
          label={`Allowed ${noun}`}
          placeholder="Add a name"
          description={value.length === 0 && whenEmpty}
          data={suggestions}
          value={value}
          error={error}
          onChange={onChange}
        />
      )}
    </Stack>
  );
}

/** The fields for the templates and connected clusters that a project may use. */
export function PolicyFields({ editor }: { editor: Editor<Project> }) {
  const templates = useNames(TEMPLATES);
  const clusters = useNames(CLUSTERS);
  const spaceTemplates = useNames(SPACE_TEMPLATES);

  const { draft } = editor;
  const policy = templatePolicy(draft);
  const setPolicy = (changes: Partial<TemplatePolicy>) =>
    editor.set(
      'spec.allowedTemplates',
      toAllowedTemplates(draft.spec?.allowedTemplates ?? [], { ...policy, ...changes }),
    );

  const choices = new Set([...policy.allowed, ...(policy.allowed.includes(ALL) ? templates : [])]);
  choices.delete(ALL);

  return (
    <>
      <AllowList
        noun="templates"
        whenEmpty="The project cannot use any template."
        value={policy.allowed}
        suggestions={templates}
        error={editor.errorAt('spec.allowedTemplates')}
        onChange={(allowed) => setPolicy({ allowed })}
      />
      <Select
        label="Default template"
        placeholder="None"
        clearable
        clearButtonProps={{ 'aria-label': 'Remove the default template' }}
        data={[...choices]}
        value={policy.preferred ?? null}
        onChange={(name) => setPolicy({ preferred: name ?? undefined })}
      />
      <Switch
        mt={8}
        label="Require a template"
        description="Only the project's admins can then write their own vcluster.yaml."
        checked={draft.spec?.requireTemplate?.disabled !== true}
        error={editor.errorAt('spec.requireTemplate')}
        onChange={({ currentTarget }) =>
          editor.set('spec.requireTemplate.disabled', !currentTarget.checked || undefined)
        }
      />
      <AllowList
        noun="space templates"
        whenEmpty="The project cannot use any space template."
        value={allowedSpaceTemplates(draft)}
        suggestions={spaceTemplates}
        onChange={(names) =>
          editor.set('spec.allowedTemplates', withSpaceTemplates(draft.spec?.allowedTemplates ?? [], names))
        }
      />
      <AllowList
        noun="connected clusters"
        whenEmpty="New tenant clusters have nowhere to run."
        value={allowedClusters(draft)}
        suggestions={clusters}
        error={editor.errorAt('spec.allowedClusters')}
        onChange={(names) =>
          editor.set(
            'spec.allowedClusters',
            names.map((name) => ({ name })),
          )
        }
      />
    </>
  );
}
