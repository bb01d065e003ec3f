import { Stack, Text, UnstyledButton } from '@mantine/core';
import { ChevronRight, SearchX } from 'lucide-react';
import { useState } from 'react';
import { ApiError, MANAGEMENT } from '@/api/client';
import { Badge, type Tone } from '@/components/Badge';
import { CodeBlock } from '@/components/CodeBlock';
import { Card, ObjectPage, Page } from '@/components/Page';
import { Prose } from '@/components/Prose';
import { EmptyState } from '@/components/states';
import { SearchField } from '@/components/table/Toolbar';
import { command } from '@/lib/format';
import { useRouteParams, useSearchParams } from '@/lib/navigation';
import { searchFields, type Field, type Kind } from './model';
import classes from './reference.module.css';
import { useReference } from './useReference';

const BREADCRUMBS = [{ label: 'API reference', to: '/api-reference' }];
const METHOD_TONES: Record<string, Tone> = { GET: 'info', POST: 'success', DELETE: 'danger' };

export default function KindPage() {
  const { group, name = '' } = useRouteParams();
  const reference = useReference();

  const data = reference.data?.find((kind) => kind.group === group && kind.plural === name);
  const missing = reference.data && new ApiError(404, `The API group "${group}" has no resource "${name}".`);
  const error = reference.error ? ApiError.from(reference.error) : missing;

  return (
    <ObjectPage
      state={{ data, error, loading: reference.isPending, stale: false }}
      title={name}
      breadcrumbs={BREADCRUMBS}
    >
      {(kind) => (
        <Page
          title={kind.kind}
          breadcrumbs={BREADCRUMBS}
          description={<Prose text={kind.description} />}
          facts={[
            ['API version', kind.apiVersion],
            ['Scope', kind.namespaced ? 'Namespace, such as p-PROJECT' : 'Installation'],
            ['Verbs', kind.verbs.join(', ')],
          ]}
        >
          <div className={classes.columns}>
            <Fields kind={kind} />
            <Requests kind={kind} />
          </div>
        </Page>
      )}
    </ObjectPage>
  );
}

function Requests({ kind: { endpoints, verbs } }: { kind: Kind }) {
  const url = location.origin + MANAGEMENT + endpoints[0]?.path;
  return (
    <Stack>
      <Card title="Requests" flush>
        <ul className={classes.endpoints}>
          {endpoints.map(({ path, methods, description }) => (
            <li key={path}>
              {methods.map((method) => (
                <Badge key={method} tone={METHOD_TONES[method] ?? 'warning'}>
                  {method}
                </Badge>
              ))}
              <code className={classes.code}>
                {path.split(/(?=\/)/).flatMap((segment, index) => [<wbr key={index} />, segment])}
              </code>
              {description && (
                <Text c="dimmed">
                  <Prose text={description} />
                </Text>
              )}
            </li>
          ))}
        </ul>
      </Card>
      {verbs.includes('list') && (
        <Card title="Example">
          <Stack gap="xs">
            <CodeBlock label="example request" code={command('curl', '--cacert', 'ca.crt', '-H', '@key', url)} />
            <Text c="dimmed">
              <Prose text="`ca.crt` is the installation's CA certificate. The file `key` contains the line `Authorization: Bearer KEY`, with an access key." />
              {verbs.includes('watch') && <Prose text=" Add `?watch=true` to follow changes." />}
            </Text>
          </Stack>
        </Card>
      )}
    </Stack>
  );
}

function Fields({ kind }: { kind: Kind }) {
  const [{ q = '' }, update] = useSearchParams();
  if (kind.fields.length === 0) {
    return (
      <Card title="Fields">
        <EmptyState title="No schema">
          This kind is computed for each request, and the OpenAPI documents do not list its fields.
        </EmptyState>
      </Card>
    );
  }
  const fields = q.trim()
    ? searchFields(kind.fields, q).map((field) => ({ ...field, name: field.path, children: [] }))
    : kind.fields;
  const search = <SearchField label="Search fields" value={q} onChange={(text) => update({ q: text })} />;
  return (
    <Card title="Fields" actions={search}>
      {fields.length > 0 ? <FieldList fields={fields} /> : <EmptyState icon={SearchX} title="Nothing matches" />}
    </Card>
  );
}

function FieldList({ fields }: { fields: Field[] }) {
  return (
    <ul className={classes.fields}>
      {fields.map((field) => (
        <FieldItem key={field.path} field={field} />
      ))}
    </ul>
  );
}

function FieldItem({ field: { name, path, type, description, required, values, children } }: { field: Field }) {
  const [open, setOpen] = useState(path === 'spec');
  const label = <strong className={classes.code}>{name}</strong>;
  return (
    <li>
      <div className={classes.heading}>
        {children.length > 0 ? (
          <UnstyledButton aria-expanded={open} onClick={() => setOpen(!open)}>
            <ChevronRight size={14} aria-hidden />
            {label}
          </UnstyledButton>
        ) : (
          label
        )}
        <Text span size="xs" c="dimmed">
          {type}
        </Text>
        {required && <Badge tone="warning">Required</Badge>}
      </div>
      <Text c="dimmed">
        <Prose text={description} />
        {values.length > 0 && <Prose text={` One of \`${values.join('`, `')}\`.`} />}
      </Text>
      {open && children.length > 0 && <FieldList fields={children} />}
    </li>
  );
}
