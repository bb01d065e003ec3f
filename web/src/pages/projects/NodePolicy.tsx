import { Autocomplete } from '@mantine/core';
import { useQuery } from '@tanstack/react-query';
import { Cpu, Tags } from 'lucide-react';
import { objectKey, type Project } from '@/api/resources';
import { Badge } from '@/components/Badge';
import type { Editor } from '@/components/editor/useEditor';
import { Card } from '@/components/Page';
import { EmptyState } from '@/components/states';
import { DataTable, type Column } from '@/components/table/DataTable';
import { PROFILE_COLUMNS, TYPE_COLUMNS } from '../nodes/columns';
import { NODE_PROFILES, NODE_PROVIDERS, NODE_TYPES, type NodeProfile } from '../nodes/kinds';
import { allowedQuery } from './allowedQuery';
import { ALL, nodeList, toNodeList, type NodeListField } from './policy';
import { AllowList, useNames } from './PolicyFields';

/** Height of a table, in pixels. It ends in the middle of a row, to show that more follow. */
const MAX_HEIGHT = 412;

function describe(names: string[]): string {
  return names.includes(ALL) ? 'All, including those that are added later' : names.join(', ');
}

/** The node types and profiles that a project may use. */
export function AllowedNodes({ project }: { project: Project }) {
  const { data, isPending: loading, error } = useQuery(allowedQuery(project, 'nodetypes'));
  const { defaultNodeProfile } = project.spec ?? {};

  const isDefault: Column<NodeProfile> = {
    id: 'default',
    header: 'Default',
    width: 100,
    cell: ({ metadata }) => metadata.name === defaultNodeProfile && <Badge tone="info">Default</Badge>,
  };

  return (
    <>
      <Card title="Allowed node types" description={describe(nodeList(project, 'allowedNodeTypes'))} flush>
        <DataTable
          bare
          label="Allowed node types"
          urlPrefix="types-"
          maxHeight={MAX_HEIGHT}
          list={{ items: data?.nodeTypes ?? [], loading, error }}
          columns={TYPE_COLUMNS}
          defaultSort="name"
          rowKey={objectKey}
          empty={
            <EmptyState icon={Cpu} title="No node types">
              Node pools get no machines. An administrator can add a provider, or allow types with Edit.
            </EmptyState>
          }
        />
      </Card>
      <Card title="Allowed node profiles" description={describe(nodeList(project, 'allowedNodeProfiles'))} flush>
        <DataTable
          bare
          label="Allowed node profiles"
          urlPrefix="profiles-"
          maxHeight={MAX_HEIGHT}
          list={{ items: data?.nodeProfiles ?? [], loading, error }}
          columns={[...PROFILE_COLUMNS, isDefault]}
          defaultSort="name"
          rowKey={objectKey}
          empty={<EmptyState icon={Tags} title="No node profiles" />}
        />
      </Card>
    </>
  );
}

/** The fields for the node types and profiles that a project may use. */
export function NodePolicyFields({ editor }: { editor: Editor<Project> }) {
  const providers = useNames(NODE_PROVIDERS);
  const types = useNames(NODE_TYPES);
  const profiles = useNames(NODE_PROFILES);

  const bind = (field: NodeListField) => ({
    value: nodeList(editor.draft, field),
    error: editor.errorAt(['spec', field]),
    onChange: (names: string[]) => editor.set(['spec', field], toNodeList(names)),
  });

  return (
    <>
      <AllowList
        noun="node types"
        whenEmpty="Node pools get no machines. PROVIDER.* allows all types of a provider."
        suggestions={[...providers.map((name) => `${name}.*`), ...types]}
        {...bind('allowedNodeTypes')}
      />
      <AllowList
        noun="node profiles"
        whenEmpty="The project cannot use any profile."
        suggestions={profiles}
        {...bind('allowedNodeProfiles')}
      />
      <Autocomplete
        label="Default node profile"
        description="It applies to pools and claims that name none."
        placeholder="None"
        data={profiles}
        {...editor.text('spec.defaultNodeProfile')}
      />
    </>
  );
}
