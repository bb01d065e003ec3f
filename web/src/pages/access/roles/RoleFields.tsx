import { ActionIcon, Button, Fieldset, Group, Select, Stack, TagsInput, TextInput } from '@mantine/core';
import { Plus, Trash2 } from 'lucide-react';
import { CLUSTERS, type Role } from '@/api/resources';
import type { Editor } from '@/components/editor/useEditor';
import { Notice } from '@/components/states';
import { useNames } from '../../projects/PolicyFields';
import { listOf } from '../commands';
import { KINDS } from '../review/model';
import { ROLE_TYPES, roleType, VERBS, withRoleType, type RoleType, type Rule } from './model';

const RULES = 'spec.clusterRoleTemplate.rules';

const MANAGEMENT_SUGGESTIONS = {
  verbs: ['*', ...VERBS],
  groups: ['*', ...new Set(KINDS.map(({ group }) => group))],
  resources: ['*', ...new Set(KINDS.map(({ plural }) => plural))],
};

const CLUSTER_SUGGESTIONS = {
  verbs: ['*', ...VERBS.filter((verb) => verb !== 'use')],
  groups: ['*', 'core', 'apps', 'batch', 'networking.k8s.io', 'rbac.authorization.k8s.io'],
  resources: ['*', 'pods', 'pods/log', 'pods/exec', 'services', 'configmaps', 'secrets', 'deployments', 'jobs'],
};

export function newRule(type: RoleType): Rule {
  return { apiGroups: [type === 'Cluster' ? '' : 'management.loft.sh'], verbs: ['get', 'list', 'watch'] };
}

export function RoleFields({ editor }: { editor: Editor<Role> }) {
  const type = roleType(editor.draft);
  const template = editor.draft.spec?.clusterRoleTemplate;
  const rules = listOf(template?.rules);
  const clusters = useNames(CLUSTERS);

  return (
    <>
      {editor.isNew && <TextInput label="Name" required data-autofocus {...editor.text('metadata.name')} />}
      <TextInput label="Display name" {...editor.text('spec.displayName')} />
      <TextInput label="Description" {...editor.text('spec.description')} />
      <Select
        label="Type"
        description={ROLE_TYPES[type]}
        data={Object.keys(ROLE_TYPES)}
        value={type}
        error={editor.errorAt('spec.management')}
        onChange={(next) => editor.setDraft((role) => withRoleType(role, next as RoleType))}
      />
      {type === 'Cluster' && (
        <TagsInput
          label="Create in connected clusters"
          description="The ClusterRole exists there even if nobody has it. An asterisk matches all clusters."
          data={['*', ...clusters]}
          {...editor.list('spec.clusters')}
        />
      )}
      {template?.aggregationRule && <Notice>This role aggregates other roles, so its own rules are ignored.</Notice>}
      {rules.map((_, index) => (
        <RuleFields key={index} editor={editor} index={index} />
      ))}
      <Button
        variant="default"
        w="fit-content"
        leftSection={<Plus size={14} />}
        onClick={() => editor.set(RULES, [...rules, newRule(type)])}
      >
        Add rule
      </Button>
    </>
  );
}

function RuleFields({ editor, index }: { editor: Editor<Role>; index: number }) {
  const path = `${RULES}[${index}]`;
  const suggested = roleType(editor.draft) === 'Cluster' ? CLUSTER_SUGGESTIONS : MANAGEMENT_SUGGESTIONS;
  // The name of the core group is the empty string, which a tag cannot show.
  const groups = editor.list(`${path}.apiGroups`);
  // Removing the last field of a rule must not remove the rule while the user edits it.
  const bind = (field: string) => ({
    ...editor.list(`${path}.${field}`),
    onChange: (values: string[]) => editor.set(`${path}.${field}`, values),
  });

  return (
    <Fieldset legend={`Rule ${index + 1}`} p="sm" pt={4} miw={0}>
      <Stack gap={8}>
        <Group gap={8} align="end" wrap="nowrap">
          <TagsInput flex={1} label="Verbs" data={suggested.verbs} {...bind('verbs')} />
          <ActionIcon size={32} aria-label={`Remove rule ${index + 1}`} onClick={() => editor.set(path, undefined)}>
            <Trash2 size={14} />
          </ActionIcon>
        </Group>
        <TagsInput label="Resources" data={suggested.resources} {...bind('resources')} />

        <TagsInput
          label="API groups"
          data={suggested.groups}
          error={groups.error}
          value={groups.value.map((group) => group || 'core')}
          onChange={(values) => groups.onChange(values.map((group) => (group === 'core' ? '' : group)))}
        />
        <TagsInput label="Only these names" {...editor.list(`${path}.resourceNames`)} />
      </Stack>
    </Fieldset>
  );
}
