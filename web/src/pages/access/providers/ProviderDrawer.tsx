import { Checkbox, Divider, Input, PasswordInput, SimpleGrid, TagsInput, Textarea, TextInput } from '@mantine/core';
import { IDENTITY_PROVIDERS, type IdentityProvider } from '@/api/resources';
import { CodeBlock } from '@/components/CodeBlock';
import { FormDrawer } from '@/components/editor/ObjectForm';
import { useEditor, type Editor } from '@/components/editor/useEditor';
import { notifySuccess } from '@/components/notify';
import { setIn } from '@/lib/json';
import { useLoginMethods } from './loginMethods';
import { testProvider } from './TestDialog';

/** A new provider starts disabled, so that it can be tested before anyone depends on it. */
const NEW_PROVIDER: IdentityProvider = { metadata: { name: '' }, spec: { disabled: true } };

function hideSecret(provider: IdentityProvider): IdentityProvider {
  return provider.spec?.clientSecret ? setIn(provider, 'spec.clientSecret', 'SECRET') : provider;
}

/** The form that edits a provider or, without one, creates it. */
export function ProviderDrawer({ provider, onClose }: { provider?: IdentityProvider; onClose: () => void }) {
  const editor = useEditor(IDENTITY_PROVIDERS, provider ?? NEW_PROVIDER);
  const { externalUrl } = useLoginMethods();
  const base = `${externalUrl}/auth/${editor.draft.metadata.name || 'NAME'}`;

  const onSaved = ({ metadata }: IdentityProvider) => {
    onClose();
    if (provider) notifySuccess(`Saved ${metadata.name}.`);
    else testProvider(metadata.name);
  };

  return (
    <FormDrawer
      title={provider ? `Identity provider ${provider.metadata.name}` : 'Add an identity provider'}
      submitLabel={provider ? undefined : 'Create and test'}
      editor={editor}
      redact={hideSecret}
      onClose={onClose}
      onSaved={onSaved}
    >
      {editor.isNew && (
        <TextInput label="Name" placeholder="corp" required data-autofocus {...editor.text('metadata.name')} />
      )}
      <TextInput
        label="Display name"
        description="The label of its button on the sign-in page."
        {...editor.text('spec.displayName')}
      />
      <TextInput label="Issuer URL" placeholder="https://id.example.com" required {...editor.text('spec.issuerUrl')} />
      <SimpleGrid cols={2} spacing="sm">
        <TextInput label="Client ID" required {...editor.text('spec.clientId')} />
        <PasswordInput
          label="Client secret"
          autoComplete="new-password"
          placeholder={provider ? 'Unchanged' : 'None for a public client'}
          {...editor.text('spec.clientSecret')}
        />
      </SimpleGrid>
      <Checkbox
        label="Disabled"
        description="Only test logins work. Enable the provider once its test passes."
        {...editor.flag('spec.disabled')}
      />
      <Divider label="Register these URLs at the provider" labelPosition="left" mt={4} />
      <Url label="Redirect URI" url={`${base}/callback`} />
      <Url label="Back-channel logout URI" url={`${base}/backchannel-logout`} />
      <MappingFields editor={editor} />
    </FormDrawer>
  );
}

function Url({ label, url }: { label: string; url: string }) {
  return (
    <Input.Wrapper label={label} labelElement="div">
      <CodeBlock label={label} code={url} />
    </Input.Wrapper>
  );
}

function MappingFields({ editor }: { editor: Editor<IdentityProvider> }) {
  const list = (path: string, placeholder: string) => {
    const field = editor.list(path);
    return { ...field, placeholder: field.value.length === 0 ? placeholder : undefined };
  };

  return (
    <>
      <Divider label="Who may sign in" labelPosition="left" mt={4} />
      <TagsInput label="Allowed groups" {...list('spec.allowedGroups', 'All groups')} />
      <TagsInput label="Allowed email domains" {...list('spec.allowedDomains', 'All domains')} />
      <Checkbox
        label="Trust email addresses"
        description="An address counts as verified unless the provider denies it. Users must not be able to choose it."
        {...editor.flag('spec.trustEmail')}
      />
      <SimpleGrid cols={2} spacing="sm">
        <TagsInput label="Second factor: one of these acr" {...list('spec.requiredAcr', 'Any')} />
        <TagsInput label="Second factor: one of these amr" {...list('spec.requiredAmr', 'Any')} />
      </SimpleGrid>
      <Checkbox
        label="Only existing users"
        description="A first sign-in does not create a user."
        {...editor.flag('spec.disableUserCreation')}
      />
      <Divider label="Claims and connection" labelPosition="left" mt={4} />
      <SimpleGrid cols={2} spacing="sm">
        <TextInput label="Username claim" placeholder="preferred_username" {...editor.text('spec.usernameClaim')} />
        <TextInput label="Username prefix" {...editor.text('spec.usernamePrefix')} />
        <TextInput label="Groups claim" placeholder="groups" {...editor.text('spec.groupsClaim')} />
        <TextInput
          label="Groups prefix"
          placeholder={`${editor.draft.metadata.name || 'NAME'}:`}
          {...editor.text('spec.groupsPrefix')}
        />
      </SimpleGrid>
      <TagsInput label="Groups to import" {...list('spec.groups', 'All groups')} />
      <TagsInput label="Scopes" {...list('spec.scopes', 'profile and email; groups and offline_access if offered')} />
      <TagsInput
        label="API audiences"
        description="The API accepts ID tokens for these audiences as credentials."
        {...list('spec.apiAudiences', 'None')}
      />
      <Textarea
        label="CA certificates"
        placeholder="PEM. By default, the system's roots"
        rows={3}
        {...editor.text('spec.caCertificates')}
      />
    </>
  );
}
