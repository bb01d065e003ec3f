import { Group, Stack, Text } from '@mantine/core';
import { CircleArrowUp } from 'lucide-react';
import { Badge, TENANT_STATE_STYLES } from '@/components/Badge';
import type { Editor } from '@/components/editor/useEditor';
import { Facts } from '@/components/Page';
import { excerpt } from '@/lib/format';
import { ParameterFields } from '../create-tenant/ParameterFields';
import { parametersOf } from '../create-tenant/versions';
import { VersionSelect } from '../create-tenant/VersionSelect';
import {
  definitionOf,
  newerVersion,
  parameterText,
  phaseOf,
  withParameters,
  withVersion,
  type App,
  type AppInstance,
} from './model';

const { Ready, Pending, Failed, Terminating } = TENANT_STATE_STYLES;
export const PHASE_STYLES = { Pending, Deploying: Pending, Ready, Failed, Deleting: Terminating };

export function InstanceStatus({ instance }: { instance: AppInstance }) {
  const phase = phaseOf(instance);
  return (
    <Badge {...PHASE_STYLES[phase]} hint={excerpt(instance.status?.message)}>
      {phase}
    </Badge>
  );
}

/** The app and the version of an instance, and whether the catalog has a newer one. */
export function InstalledVersion({ instance, app }: { instance: AppInstance; app?: App }) {
  const { spec, status } = instance;
  const chart = spec?.template?.config?.chart;
  const newer = newerVersion(instance, app);
  return (
    <Group gap={6} wrap="nowrap">
      <Text span inherit truncate>
        {spec?.templateRef?.name ?? chart?.name ?? 'Manifests'}
      </Text>{' '}
      <Text span inherit c="dimmed">
        {status?.version ?? spec?.templateRef?.version ?? chart?.version}
      </Text>
      {newer && (
        <Badge tone="warning" icon={CircleArrowUp} hint={`Version ${newer} is available.`}>
          Outdated
        </Badge>
      )}
    </Group>
  );
}

/** What one version of an app installs, and its instructions. */
export function About({ app, version }: { app: App; version?: string }) {
  const { config, readme } = definitionOf(app, version) ?? {};
  const chart = config?.chart;
  return (
    <Stack gap="xs">
      <Text fw={600}>{excerpt(app.spec?.displayName) || app.metadata.name}</Text>
      {app.spec?.description && <Text c="dimmed">{excerpt(app.spec.description)}</Text>}
      {chart && (
        <Facts
          facts={[
            ['Chart', [chart.name, chart.version].join(' ')],
            ['Repository', chart.repoURL],
          ]}
        />
      )}
      {readme && <Text style={{ whiteSpace: 'pre-wrap', overflowWrap: 'anywhere' }}>{readme}</Text>}
    </Stack>
  );
}

/** The fields for the version and the parameters. Without `app`, they are for an inline definition. */
export function VersionFields({ editor, app }: { editor: Editor<AppInstance>; app?: App }) {
  const { draft, original, setDraft } = editor;
  const version = draft.spec?.templateRef?.version;
  return (
    <>
      {app && (
        <VersionSelect
          source={app}
          value={version}
          error={editor.errorAt('spec.templateRef.version')}
          onChange={(next) => setDraft(withVersion(draft, original, app, next))}
        />
      )}
      <ParameterFields
        parameters={parametersOf(app ?? { spec: draft.spec?.template }, version)}
        value={parameterText(draft)}
        onChange={(text) => setDraft(withParameters(draft, text))}
        errorAt={editor.errorAt}
      />
    </>
  );
}
