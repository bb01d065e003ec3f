import { Select, TextInput } from '@mantine/core';
import { PROJECT_SECRETS, type ProjectSecret } from '@/api/resources';
import { useCan } from '@/api/session';
import { Badge } from '@/components/Badge';
import type { Editor } from '@/components/editor/useEditor';
import { Notice } from '@/components/states';
import { sentence } from '@/lib/format';
import {
  describeSource,
  SHARED_LABEL,
  sourceKind,
  syncCondition,
  VAULT_MOUNT,
  VAULT_PATH,
  VAULT_VERSION,
  withSourceKind,
  type SourceKind,
} from './secrets';

/** The state of a secret that follows a source. */
export function SyncBadge({ secret }: { secret: ProjectSecret }) {
  if (sourceKind(secret) === 'None') return null;
  const condition = syncCondition(secret);
  if (!condition) return <Badge tone="info">Pending</Badge>;
  if (condition.status === 'True') return <Badge tone="success">Synced</Badge>;
  return (
    <Badge tone="warning" hint={condition.message}>
      Not synced
    </Badge>
  );
}

/** Names the source of a secret, and says why its values are not current. */
export function SourceNotice({ secret }: { secret: ProjectSecret }) {
  const source = describeSource(secret);
  const condition = syncCondition(secret);
  if (!source) return null;
  if (condition?.status !== 'False') return <Notice tone="neutral">Source of the values: {source}</Notice>;
  return (
    <Notice tone="warning" title="The secret keeps its last values">
      {sentence(condition.message ?? '')}
    </Notice>
  );
}

export function SourceFields({ editor }: { editor: Editor<ProjectSecret> }) {
  const { namespace } = editor.draft.metadata;
  const mayUseVault = useCan({ verb: 'create', resource: PROJECT_SECRETS, subresource: 'vault', namespace }).allowed;
  const kind = sourceKind(editor.draft);

  // An empty field must keep its key, which is what selects the kind of source.
  const bind = (map: 'labels' | 'annotations', key: string) => {
    const path = ['metadata', map, key];
    const { value, error } = editor.text(path);
    const onChange = (event: { currentTarget: { value: string } }) => editor.set(path, event.currentTarget.value);
    return { value, error, onChange };
  };
  const version = editor.text(['metadata', 'annotations', VAULT_VERSION]);

  return (
    <>
      <Select
        label="Source"
        description="A source provides the values, and keeps them current. Only a project's admins may choose Vault."
        data={['None', 'Shared secret', { value: 'Vault', label: 'Vault', disabled: !mayUseVault }]}
        value={kind}
        onChange={(next) => editor.setDraft((draft) => withSourceKind(draft, editor.original, next as SourceKind))}
      />
      {kind === 'Shared secret' && (
        <TextInput
          label="Shared secret"
          description="It must be granted to this project."
          required
          {...bind('labels', SHARED_LABEL)}
        />
      )}
      {kind === 'Vault' && (
        <>
          <TextInput label="Mount" required {...bind('annotations', VAULT_MOUNT)} />
          <TextInput label="Path" placeholder="shop/db" required {...bind('annotations', VAULT_PATH)} />
          <Select label="KV engine" data={['kv2', 'kv1']} {...version} value={version.value || 'kv2'} />
        </>
      )}
    </>
  );
}
