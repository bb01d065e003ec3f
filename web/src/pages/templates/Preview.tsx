import { Stack, Text, Title } from '@mantine/core';
import { useDebouncedValue } from '@mantine/hooks';
import { keepPreviousData, useQuery } from '@tanstack/react-query';
import { ApiError, request } from '@/api/client';
import { apiPath, resource } from '@/api/resources';
import { useSelf } from '@/api/session';
import { YamlEditor } from '@/components/editor/YamlEditor';
import { Loading, Notice } from '@/components/states';
import { sentence } from '@/lib/format';
import { getIn } from '@/lib/json';
import { ParameterFields } from '../create-tenant/ParameterFields';
import { keepDeclared } from '../create-tenant/parameters';
import { previewValues } from './previewValues';
import { OBJECTS, VALUES, type Content } from './versioning';

const RENDER = resource('management.loft.sh/v1', 'RenderVirtualClusterTemplate', 'rendervirtualclustertemplates');
/** Pause in typing after which the preview is rendered. */
const DEBOUNCE_MS = 300;

interface PreviewProps {
  content: Content;
  /** The values that the user tries out, as in `spec.parameters`. */
  given: string;
  onChange: (given: string) => void;
}

/** The form that users of a template see, and what the server renders from the values in it. */
export function Preview({ content, given, onChange }: PreviewProps) {
  const named = (content.parameters ?? []).filter(({ variable }) => variable);
  const parameters = [...new Map(named.map((parameter) => [parameter.variable, parameter])).values()];
  const values = previewValues(parameters, given);
  return (
    // Enter in a field of the preview must not save the template.
    <Stack
      gap="sm"
      role="group"
      aria-label="Preview"
      onKeyDown={(event) => event.key === 'Enter' && event.target instanceof HTMLInputElement && event.preventDefault()}
    >
      <Text size="xs" c="dimmed">
        This is the form that users fill in. Try values to see the result for a tenant cluster named “example”.
      </Text>
      <ParameterFields parameters={parameters} value={keepDeclared(given, parameters)} onChange={onChange} />
      <Rendered label="Rendered vcluster.yaml" source={String(getIn(content, VALUES) ?? '')} parameters={values} />
      <Rendered label="Rendered objects" source={String(getIn(content, OBJECTS) ?? '')} parameters={values} />
    </Stack>
  );
}

function Rendered({ label, source, parameters }: { label: string; source: string; parameters: string }) {
  const { user, team } = useSelf();
  const loft = { name: 'example', project: 'default', user: user?.name, team: team?.name };
  const [spec] = useDebouncedValue(JSON.stringify({ values: source, parameters, loft }), DEBOUNCE_MS);
  const { data, error } = useQuery({
    queryKey: ['template-preview', spec],
    queryFn: ({ signal }) =>
      request<{ status?: { values?: string } }>(apiPath(RENDER), { body: { spec: JSON.parse(spec) }, signal }),
    enabled: source !== '',
    placeholderData: keepPreviousData,
    gcTime: 0,
  });

  if (!source) return null;

  let result = <Loading />;
  if (error) {
    const failure = ApiError.from(error);
    result = (
      <Notice tone="warning" title="This cannot be rendered">
        {sentence(failure.causes[0]?.message ?? failure.message)}
      </Notice>
    );
  } else if (data) {
    result = <YamlEditor label={label} value={data.status?.values ?? ''} maxHeight={320} />;
  }

  return (
    <Stack gap={6}>
      <Title order={3}>{label}</Title>
      {result}
    </Stack>
  );
}
