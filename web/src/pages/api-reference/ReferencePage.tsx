import { useMemo } from 'react';
import { MANAGEMENT } from '@/api/client';
import { AppLink } from '@/components/AppLink';
import { Page, PageTabs } from '@/components/Page';
import { EmptyState } from '@/components/states';
import { DataTable, type Column } from '@/components/table/DataTable';
import { withSearch } from '@/lib/paths';
import { flatten, type Field, type Kind } from './model';
import { useReference } from './useReference';

type FieldRow = Field & { owner: Kind };

const kindPath = ({ group, plural }: Kind) => `/api-reference/${group}/${plural}`;
const fieldPath = ({ owner, path }: FieldRow) => withSearch(kindPath(owner), { q: path });
const plainText = ({ description }: Kind | Field) => description.replaceAll('`', '');

const KIND_COLUMNS: Column<Kind>[] = [
  { id: 'kind', header: 'Kind', width: 220, value: ({ kind }) => kind },
  { id: 'group', header: 'Group', width: 200, facet: true, value: ({ group }) => group },
  { id: 'description', header: 'Description', value: plainText },
  { id: 'paths', header: 'Paths', hidden: true, value: ({ endpoints }) => endpoints.map(({ path }) => path).join(' ') },
];

const FIELD_COLUMNS: Column<FieldRow>[] = [
  { id: 'field', header: 'Field', value: ({ path }) => path },
  { id: 'kind', header: 'Kind', width: 190, facet: true, value: ({ owner }) => owner.kind },
  { id: 'group', header: 'Group', width: 170, facet: true, value: ({ owner }) => owner.group },
  { id: 'description', header: 'Description', value: plainText },
];

/** Fields that every kind has, and which would repeat in the list of all fields. */
const STANDARD_FIELDS = ['apiVersion', 'kind', 'metadata'];

function fieldRows(owner: Kind): FieldRow[] {
  const own = owner.fields.filter(({ name }) => !STANDARD_FIELDS.includes(name));
  return flatten(own).map((field) => ({ ...field, owner }));
}

export default function ReferencePage() {
  const { data, error, isPending: loading } = useReference();
  const rows = useMemo(() => data?.flatMap(fieldRows) ?? [], [data]);

  const kinds = (
    <DataTable
      label="Kinds"
      list={{ items: data ?? [], loading, error }}
      columns={KIND_COLUMNS}
      defaultSort="kind"
      rowKey={kindPath}
      rowLink={kindPath}
      empty={<EmptyState title="No kinds" />}
    />
  );
  const fields = (
    <DataTable
      label="Fields"
      list={{ items: rows, loading, error }}
      columns={FIELD_COLUMNS}
      defaultSort="kind"
      rowKey={fieldPath}
      rowLink={fieldPath}
      empty={<EmptyState title="No fields" />}
    />
  );

  return (
    <Page
      title="API reference"
      description="The management API is a Kubernetes API, so kubectl and Kubernetes client libraries work with it."
      facts={[
        ['Base URL', location.origin + MANAGEMENT],
        [
          'Bearer token',
          <AppLink key="keys" to="/access/keys">
            An access key
          </AppLink>,
        ],
        ['OpenAPI documents', `${MANAGEMENT}/openapi/v3`],
      ]}
    >
      <PageTabs
        base="/api-reference"
        tabs={[
          { id: 'kinds', label: 'Kinds', content: kinds },
          { id: 'fields', label: 'Fields', content: fields },
        ]}
      />
    </Page>
  );
}
