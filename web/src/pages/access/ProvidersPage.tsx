import { Menu } from '@mantine/core';
import { Ban, CircleCheck, FlaskConical, LogIn, Trash2 } from 'lucide-react';
import { useState } from 'react';
import { useList } from '@/api/live';
import { IDENTITY_PROVIDERS, objectKey, type IdentityProvider } from '@/api/resources';
import { patch, remove } from '@/api/write';
import { ActionMenuItem } from '@/components/actions';
import { Badge } from '@/components/Badge';
import { confirm } from '@/components/ConfirmDialog';
import { notifySuccess } from '@/components/notify';
import { Page } from '@/components/Page';
import { EmptyState } from '@/components/states';
import { DataTable, type Column } from '@/components/table/DataTable';
import { command } from '@/lib/format';
import { useSearchParams } from '@/lib/navigation';
import { ageColumn, CreateButton, Noted, useCreating } from './parts';
import { useLoginMethods } from './providers/loginMethods';
import { ProviderDrawer } from './providers/ProviderDrawer';
import { testProvider } from './providers/TestDialog';

const COLUMNS: Column<IdentityProvider>[] = [
  {
    id: 'name',
    header: 'Name',
    value: ({ metadata }) => metadata.name,
    cell: ({ metadata, spec }) => <Noted name={metadata.name} note={spec?.displayName} />,
  },
  {
    id: 'state',
    header: 'State',
    width: 105,
    value: ({ spec }) => (spec?.disabled ? 'Disabled' : 'Enabled'),
    cell: ({ spec }) =>
      spec?.disabled ? <Badge hint="Only test logins work.">Disabled</Badge> : <Badge tone="success">Enabled</Badge>,
  },
  {
    id: 'issuer',
    header: 'Issuer',
    value: ({ metadata, spec }) => (metadata.uid ? spec?.issuerUrl : "Defined in the servers' configuration"),
  },
  { id: 'client', header: 'Client ID', width: 180, wideOnly: true, value: ({ spec }) => spec?.clientId },
  ageColumn(),
];

/** Returns the provider objects, followed by the providers from the configuration files, which have no UID. */
function useProviders() {
  const list = useList(IDENTITY_PROVIDERS);
  const { sso = [] } = useLoginMethods();

  // The sign-in methods can still name an object that has just been deleted.
  const [objects, setObjects] = useState<string[]>([]);
  const added = list.items.map(({ metadata }) => metadata.name).filter((name) => !objects.includes(name));
  if (added.length > 0) setObjects([...objects, ...added]);

  const configured = sso.filter(({ id }) => !objects.includes(id));
  const rows = configured.map(({ id, displayName }): IdentityProvider => ({
    metadata: { name: id },
    spec: { displayName },
  }));
  return { ...list, items: [...list.items, ...rows] };
}

export default function ProvidersPage() {
  const [params, update] = useSearchParams();
  const [creating, closeDrawer] = useCreating();
  const list = useProviders();
  const { password } = useLoginMethods();

  const edited = list.items.find(({ metadata }) => metadata.uid && metadata.name === params.provider);
  let description = 'Single sign-on with OpenID Connect.';
  if (password) description += ` Signing in with a password is ${password.enabled ? 'also allowed' : 'turned off'}.`;

  return (
    <Page
      title="Identity providers"
      description={description}
      actions={<CreateButton resource={IDENTITY_PROVIDERS}>Add provider</CreateButton>}
    >
      <DataTable
        label="Identity providers"
        list={list}
        columns={COLUMNS}
        defaultSort="name"
        rowKey={objectKey}
        onRowClick={({ metadata: { name, uid } }) =>
          uid ? update({ provider: name }, { push: true }) : testProvider(name)
        }
        rowMenu={(provider) => <ProviderMenuItems provider={provider} />}
        empty={
          <EmptyState icon={LogIn} title="No identity providers yet">
            Add a provider such as Okta, Entra ID or Keycloak, so that people sign in with their existing accounts.
          </EmptyState>
        }
      />
      {creating && <ProviderDrawer onClose={closeDrawer} />}
      {edited && (
        <ProviderDrawer key={edited.metadata.uid} provider={edited} onClose={() => update({ provider: undefined })} />
      )}
    </Page>
  );
}

function ProviderMenuItems({ provider }: { provider: IdentityProvider }) {
  const { name, uid } = provider.metadata;
  const disabled = provider.spec?.disabled ?? false;
  const on = (verb: string, subresource?: string) => ({ verb, resource: IDENTITY_PROVIDERS, name, subresource });
  const readOnly = !uid && "Change this provider in the servers' configuration files.";

  const kubectl = (verb: string, ...rest: string[]) =>
    command('kubectl', '--context', 'hanse_management', verb, 'identityprovider', name, ...rest);

  const change = { spec: { disabled: !disabled } };
  const toggle = () =>
    confirm({
      title: `${disabled ? 'Enable' : 'Disable'} ${name}?`,
      body: disabled
        ? 'The users that it allows can then sign in.'
        : 'Nobody can sign in through it until you enable it again.',
      action: disabled ? 'Enable' : 'Disable',
      danger: !disabled,
      cli: kubectl('patch', '--type', 'merge', '-p', JSON.stringify(change)),
      run: () => patch(IDENTITY_PROVIDERS, provider, change),
    });

  const onDelete = () =>
    confirm({
      title: `Delete identity provider ${name}?`,
      body: 'Nobody can sign in through it any more. The users that it created remain.',
      action: 'Delete provider',
      danger: true,
      typeToConfirm: name,
      cli: kubectl('delete'),
      run: () => remove(IDENTITY_PROVIDERS, provider).then(() => notifySuccess(`Deleted ${name}.`)),
    });

  return (
    <>
      <ActionMenuItem icon={FlaskConical} requires={on('create', 'test')} onClick={() => testProvider(name)}>
        Test
      </ActionMenuItem>
      <ActionMenuItem
        icon={disabled ? CircleCheck : Ban}
        requires={on('patch')}
        disabledReason={readOnly}
        onClick={toggle}
      >
        {disabled ? 'Enable' : 'Disable'}
      </ActionMenuItem>
      <Menu.Divider />
      <ActionMenuItem icon={Trash2} danger requires={on('delete')} disabledReason={readOnly} onClick={onDelete}>
        Delete
      </ActionMenuItem>
    </>
  );
}
