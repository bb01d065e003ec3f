import { Group, Stack, Text, Title } from '@mantine/core';
import { useDebouncedValue } from '@mantine/hooks';
import { keepPreviousData, useQuery } from '@tanstack/react-query';
import { ApiError, MANAGEMENT, request } from '@/api/client';
import type { Tenant } from '@/api/resources';
import { Badge } from '@/components/Badge';
import type { Editor } from '@/components/editor/useEditor';
import { YamlEditor } from '@/components/editor/YamlEditor';
import { Loading, Notice } from '@/components/states';
import { sentence } from '@/lib/format';
import { getIn, isEqual } from '@/lib/json';
import { partsOf, renderInput, renderParts, type Parts, type RenderInput } from './preview';
import { useTemplates } from './TemplateParameters';
import { definitionOf } from './tenant';

const RENDER = `${MANAGEMENT}/apis/management.loft.sh/v1/rendervirtualclustertemplates`;
const DEBOUNCE_MS = 300;

function render({ source, ...spec }: RenderInput, signal: AbortSignal): Promise<Parts> {
  return renderParts(source, async (values) => {
    const body = { spec: { ...spec, values } };
    return (await request<{ status: { values?: string } }>(RENDER, { body, signal })).status.values ?? '';
  });
}

interface Props {
  tenant: Tenant;
  editor: Editor<Tenant>;
}

/** Renders the template of the draft, if that differs. `isCurrent` is false while `data` is out of date. */
export function useDraftDefinition({ tenant, editor: { draft, original } }: Props) {
  const templates = useTemplates(tenant).data;
  const template = templates?.find(({ metadata }) => metadata.name === draft.spec?.templateRef?.name);
  const isChanged = ['spec.templateRef', 'spec.parameters'].some(
    (path) => !isEqual(getIn(draft, path), getIn(original, path)),
  );
  const wanted = isChanged && template ? renderInput(template, draft) : undefined;

  const [input] = useDebouncedValue(JSON.stringify(wanted), DEBOUNCE_MS);
  const { data, error, isPlaceholderData } = useQuery({
    queryKey: ['definition-preview', input],
    queryFn: ({ signal }) => render(JSON.parse(input) as RenderInput, signal),
    enabled: input !== undefined,
    placeholderData: keepPreviousData,
    // The server renders one preview at a time.
    retry: (failures, thrown) => failures < 3 && ApiError.from(thrown).code === 429,
  });

  const isCurrent = data !== undefined && !isPlaceholderData && input === JSON.stringify(wanted);
  return { isChanged, wanted, data, error, isCurrent };
}

/** The definition of a tenant cluster with a template, and how saving the draft would change it. */
export function DefinitionPreview(props: Props) {
  const { isChanged, wanted, data, error } = useDraftDefinition(props);
  const current = partsOf(definitionOf(props.tenant));
  if (!isChanged) return <Comparison current={current} />;
  if (error || !wanted) {
    return (
      <Notice tone="warning" title="There is no preview">
        {sentence(error?.message ?? 'the project has no such template or version.')}
      </Notice>
    );
  }
  return data ? <Comparison current={current} next={data} /> : <Loading />;
}

function Comparison({ current, next }: { current: Parts; next?: Parts }) {
  const parts = Object.entries(current).filter(([label, text]) => text || next?.[label]);
  if (parts.length === 0) return <Text c="dimmed">The definition is empty.</Text>;

  return parts.map(([label, text]) => {
    const after = next?.[label] ?? text;
    const isChanged = after !== text;
    return (
      <Stack key={label} gap={4} mb={4}>
        <Group gap="xs" mih={20}>
          <Title order={3}>{label}</Title>
          {next && <Badge tone={isChanged ? 'info' : 'neutral'}>{isChanged ? 'Will change' : 'Unchanged'}</Badge>}
        </Group>
        {(isChanged || !next) && (
          <YamlEditor
            label={`Preview of ${label}`}
            original={isChanged ? text.trimEnd() : undefined}
            value={after.trimEnd()}
            maxHeight={isChanged ? 340 : 200}
          />
        )}
        {isChanged && label === 'Objects' && (
          <Text size="xs" c="dimmed">
            An object that is removed here is deleted from the tenant cluster.
          </Text>
        )}
      </Stack>
    );
  });
}
