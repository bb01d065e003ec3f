import { Switch, Textarea, TextInput } from '@mantine/core';
import { Pencil, Vault } from 'lucide-react';
import { PROJECTS, type Project } from '@/api/resources';
import { ActionButton } from '@/components/actions';
import { FormDrawer } from '@/components/editor/ObjectForm';
import { useEditor } from '@/components/editor/useEditor';
import { Card, Facts } from '@/components/Page';
import { EmptyState } from '@/components/states';
import { useSearchParams } from '@/lib/navigation';
import { projectNamespace } from '@/lib/tenant';

/** The Vault from which the secrets of a project can take their values. */
export function VaultCard({ project }: { project: Project }) {
  const [params, update] = useSearchParams();
  const vault = project.spec?.vault;
  const configure = (
    <ActionButton
      variant="default"
      icon={Pencil}
      requires={{ verb: 'update', resource: PROJECTS, subresource: 'vault', name: project.metadata.name }}
      onClick={() => update({ dialog: 'vault' }, { push: true })}
    >
      Configure Vault
    </ActionButton>
  );

  return (
    <Card title="Vault" actions={configure} flush={!vault?.enabled}>
      {vault?.enabled ? (
        <Facts
          facts={[
            ['Address', vault.address],
            ['Namespace', vault.namespace],
            ['Secret with the token', vault.auth?.tokenSecretRef?.name],
            ['Read every', vault.syncInterval || '1m'],
          ]}
        />
      ) : (
        <EmptyState icon={Vault} title="Vault is not enabled">
          With it, the project's secrets can take their values from Vault.
        </EmptyState>
      )}
      {params.dialog === 'vault' && <VaultForm project={project} onClose={() => update({ dialog: undefined })} />}
    </Card>
  );
}

function VaultForm({ project, onClose }: { project: Project; onClose: () => void }) {
  const editor = useEditor(PROJECTS, project);
  return (
    <FormDrawer title="Configure Vault" editor={editor} onClose={onClose}>
      <Switch label="Enabled" {...editor.flag('spec.vault.enabled')} />
      <TextInput label="Address" placeholder="https://vault.example.com:8200" {...editor.text('spec.vault.address')} />
      <TextInput
        label="Secret with the token"
        description={`A Kubernetes Secret in the namespace ${projectNamespace(project.metadata.name)} of the management API.`}
        {...editor.text('spec.vault.auth.tokenSecretRef.name')}
      />
      <TextInput label="Key of the token" placeholder="token" {...editor.text('spec.vault.auth.tokenSecretRef.key')} />
      <TextInput label="Read every" placeholder="1m" {...editor.text('spec.vault.syncInterval')} />
      <TextInput label="Namespace" description="Only for Vault Enterprise." {...editor.text('spec.vault.namespace')} />
      <Textarea
        label="CA certificates"
        description="In PEM. The default is the servers' system trust store."
        rows={4}
        {...editor.text('spec.vault.caCertificates')}
      />
    </FormDrawer>
  );
}
