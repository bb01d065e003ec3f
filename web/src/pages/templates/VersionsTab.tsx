import { Group, Select, Stack, Text, Title } from '@mantine/core';
import { ArrowRight, GitBranchPlus, Tags, Trash2 } from 'lucide-react';
import { useMemo } from 'react';
import { useList } from '@/api/live';
import { TEMPLATES, TENANTS, type Template } from '@/api/resources';
import { saveEdit } from '@/api/write';
import { ActionButton, ActionMenuItem } from '@/components/actions';
import { Badge } from '@/components/Badge';
import { confirm } from '@/components/ConfirmDialog';
import { YamlEditor } from '@/components/editor/YamlEditor';
import { Card } from '@/components/Page';
import { EmptyState } from '@/components/states';
import { DataTable, type Column } from '@/components/table/DataTable';
import { plural } from '@/lib/format';
import { useGo, useSearchParams } from '@/lib/navigation';
import { paths, withSearch } from '@/lib/paths';
import { versionsOf } from '../create-tenant/versions';
import { changeTemplate } from './actions';
import { comparableParts, contentAt, indexOf, listVersions, tenantsOf } from './versioning';

interface Row {
  version: string;
  isLatest: boolean;
  parameters: string;
  /** Names of the tenant clusters that run the version. */
  tenants: string[];
}

const COLUMNS: Column<Row>[] = [
  {
    id: 'number',
    header: 'Version',
    width: 150,
    value: (row) => row.version,
    cell: ({ version, isLatest }) => (
      <>
        <Text span inherit mr={4}>
          {version}
        </Text>{' '}
        {isLatest && <Badge tone="info">Latest</Badge>}
      </>
    ),
  },
  { id: 'parameters', header: 'Parameters', cell: (row) => row.parameters },
  { id: 'count', header: 'Tenants', width: 80, align: 'right', value: (row) => row.tenants.length },
  { id: 'tenants', header: 'Used by', cell: (row) => row.tenants.slice(0, 20).join(', ') },
];

function deleteVersion(template: Template, { version, tenants }: Row): void {
  const versions = listVersions(template).filter((entry) => entry.version !== version);
  const users = `It is used by ${plural(tenants.length, 'tenant cluster')}. Those that name it exactly keep their definition, and those that follow a pattern move to the highest version that still matches.`;
  confirm({
    title: `Delete version ${version} of ${template.metadata.name}?`,
    body: `This cannot be undone. ${tenants.length > 0 ? users : ''}`,
    action: 'Delete version',
    danger: true,
    run: () => saveEdit(TEMPLATES, template, { ...template, spec: { ...template.spec, versions } }),
  });
}

export function VersionsTab({ template }: { template: Template }) {
  const go = useGo();
  const { name } = template.metadata;
  const tenants = useList(TENANTS).items;
  const items = useMemo(() => {
    const users = tenantsOf(template.metadata.name, tenants);
    return versionsOf(template).map((version, position) => {
      const { parameters } = contentAt(template, indexOf(template, version));
      const applied = users.filter(({ status }) => status?.appliedTemplate?.version === version);
      return {
        version,
        isLatest: position === 0,
        parameters: (parameters ?? []).map(({ variable }) => variable).join(', '),
        tenants: applied.map(({ metadata }) => metadata.name),
      };
    });
  }, [template, tenants]);

  const publishFrom = (version?: string) => ({
    icon: GitBranchPlus,
    requires: changeTemplate(template),
    onClick: () => go(withSearch(paths.template(name), { version, publish: 'true' })),
  });

  return (
    <>
      <Card title="Versions" actions={<ActionButton {...publishFrom()}>New version</ActionButton>} flush>
        <DataTable
          bare
          label="Versions"
          list={{ items }}
          columns={COLUMNS}
          maxHeight={290}
          rowKey={(row) => row.version}
          rowLink={({ version }) => withSearch(paths.template(name), { version })}
          rowMenu={(row) => (
            <>
              <ActionMenuItem {...publishFrom(row.version)}>New version from this one</ActionMenuItem>
              <ActionMenuItem
                icon={Trash2}
                danger
                requires={changeTemplate(template)}
                disabledReason={items.length === 1 && 'This is the only version. Delete the template instead.'}
                onClick={() => deleteVersion(template, row)}
              >
                Delete
              </ActionMenuItem>
            </>
          )}
          empty={
            <EmptyState icon={Tags} title="This template has no versions">
              Publish its current content as the first version. Tenant clusters can then stay on a version, or follow
              new ones.
            </EmptyState>
          }
        />
      </Card>
      {items.length > 1 && <Comparison template={template} />}
    </>
  );
}

function Comparison({ template }: { template: Template }) {
  const [params, update] = useSearchParams();

  const versions = versionsOf(template);
  const to = versions.find((version) => version === params.to) ?? versions[0];
  const from = versions.find((version) => version === params.from) ?? versions[versions.indexOf(to ?? '') + 1] ?? to;
  const partsOf = (version?: string) => comparableParts(contentAt(template, indexOf(template, version)));
  const before = partsOf(from);
  const changed = Object.entries(partsOf(to)).filter(([title, text]) => text !== before[title]);

  const choices = (
    <Group gap={8}>
      <Select
        aria-label="Compare from"
        w={110}
        data={versions}
        value={from}
        onChange={(value) => update({ from: value ?? undefined, to })}
      />
      <ArrowRight size={14} aria-hidden />
      <Select
        aria-label="Compare to"
        w={110}
        data={versions}
        value={to}
        onChange={(value) => update({ from, to: value ?? undefined })}
      />
    </Group>
  );

  return (
    <Card title="Compare versions" actions={choices}>
      <Stack>
        {changed.length === 0 && <Text c="dimmed">These versions have the same content.</Text>}
        {changed.map(([title, text]) => (
          <Stack key={`${from}/${to}/${title}`} gap={6}>
            <Title order={3}>{title}</Title>
            <YamlEditor label={`Changes to ${title}`} original={before[title]} value={text} maxHeight={420} />
          </Stack>
        ))}
      </Stack>
    </Card>
  );
}
