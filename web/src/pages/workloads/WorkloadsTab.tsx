import { Select } from '@mantine/core';
import { FolderTree, Plus, Shapes } from 'lucide-react';
import { useState } from 'react';
import { ApiError } from '@/api/client';
import { useTableRows } from '@/api/live';
import { tenantApi, type Tenant } from '@/api/resources';
import { ActionButton } from '@/components/actions';
import { PlainLink } from '@/components/AppLink';
import { Card } from '@/components/Page';
import { ErrorState, Loading } from '@/components/states';
import { useGo, useSearchParams } from '@/lib/navigation';
import { paths, withSearch } from '@/lib/paths';
import { projectOf } from '@/lib/tenant';
import { tenantAction } from '../tenant/tenant';
import { AwakeTenant } from './AwakeTenant';
import { CreateDrawer } from './CreateDrawer';
import { COMMON_KINDS, isSegment, NAMESPACES, PODS, resourceOf } from './kinds';
import { ObjectDrawer } from './ObjectDrawer';
import { ObjectTable } from './ObjectTable';
import { useKinds, type Kinds } from './useKinds';
import classes from './workloads.module.css';

/** Most options that a select renders at once. Typing finds the others. */
const MAX_OPTIONS = 200;
/** Value of the option for all namespaces. It is not a valid name. */
const ALL = '/';

/** A live browser of the objects in a tenant cluster. */
export function WorkloadsTab({ tenant }: { tenant: Tenant }) {
  return (
    <AwakeTenant tenant={tenant} subject="workloads" requires={tenantAction('use', tenant)}>
      <Browser tenant={tenant} />
    </AwakeTenant>
  );
}

function Browser({ tenant }: { tenant: Tenant }) {
  const [params, update] = useSearchParams();
  const api = tenantApi(projectOf(tenant), tenant.metadata.name);
  const kinds = useKinds(api);

  const kindId = params.kind ?? PODS.id;
  const kind = kinds.find(kindId);
  const namespace = isSegment(params.namespace ?? '') ? params.namespace : undefined;
  const base = paths.tenant(projectOf(tenant), tenant.metadata.name, 'workloads');
  const unknown = new ApiError(404, `This tenant cluster has no kind "${kindId}".`);

  return (
    <>
      <KindLinks kinds={kinds} active={kindId} link={(id) => withSearch(base, { kind: id, namespace })} />
      {kind ? (
        <ObjectTable
          key={kind.id}
          api={api}
          kind={kind}
          namespace={kind.namespaced ? namespace : undefined}
          toolbar={
            <>
              {kind.namespaced && <NamespaceSelect api={api} value={namespace} />}
              <ActionButton variant="default" icon={Plus} onClick={() => update({ create: 'true' }, { push: true })}>
                Create
              </ActionButton>
            </>
          }
        />
      ) : (
        <Card>{kinds.loading ? <Loading /> : <ErrorState error={kinds.error ?? unknown} />}</Card>
      )}
      {params.create && kind && <CreateDrawer {...{ tenant, api, kinds, kind, namespace }} />}
      {params.object && (
        <ObjectDrawer key={params.object} tenant={tenant} api={api} kinds={kinds} reference={params.object} />
      )}
    </>
  );
}

function KindLinks({ kinds, active, link }: { kinds: Kinds; active: string; link: (id: string) => string }) {
  const go = useGo();
  return (
    <nav aria-label="Kinds" className={classes.kinds}>
      {COMMON_KINDS.map(({ id, label }) => (
        <PlainLink key={id} to={link(id)} data-active={id === active || undefined}>
          {label}
        </PlainLink>
      ))}
      <Select
        aria-label="Other kinds"
        placeholder="Other kinds"
        size="xs"
        flex="1 0 130px"
        maw={240}
        ml={4}
        searchable
        selectFirstOptionOnChange
        limit={MAX_OPTIONS}
        leftSection={<Shapes size={14} />}
        comboboxProps={{ width: 380, position: 'bottom-end' }}
        nothingFoundMessage={kinds.error ? ApiError.from(kinds.error).message : 'No kind matches'}
        data={kinds.others.map(({ id, label, group }) => ({ value: id, label: group ? `${label} (${group})` : label }))}
        value={kinds.others.some(({ id }) => id === active) ? active : null}
        onChange={(id) => id && go(link(id))}
      />
    </nav>
  );
}

function NamespaceSelect({ api, value }: { api: string; value?: string }) {
  const [, update] = useSearchParams();
  const [search, setSearch] = useState('');
  const { items, error } = useTableRows(resourceOf(NAMESPACES, api));

  // A user who may not list namespaces can still type the name of one.
  const typed = error && /^[a-z0-9-]+$/.test(search) ? search : '';
  const names = new Set([...items.map(({ metadata }) => metadata.name), value ?? '', typed].filter(isSegment));

  return (
    <Select
      aria-label="Namespace"
      w={200}
      searchable
      selectFirstOptionOnChange
      limit={MAX_OPTIONS}
      leftSection={<FolderTree size={14} />}
      nothingFoundMessage="No namespace matches"
      data={[{ value: ALL, label: 'All namespaces' }, ...[...names].sort()]}
      value={value ?? ALL}
      onSearchChange={setSearch}
      onFocus={({ currentTarget }) => currentTarget.select()}
      onChange={(next) => update({ namespace: next === ALL ? '' : (next ?? '') })}
    />
  );
}
