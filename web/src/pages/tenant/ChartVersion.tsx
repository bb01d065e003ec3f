import type { Tenant } from '@/api/resources';
import type { Editor } from '@/components/editor/useEditor';
import { Notice } from '@/components/states';
import { projectOf } from '@/lib/tenant';
import { ChartVersionField } from '../definition/ValuesForm';
import { definitionOf } from './tenant';
import { CHART_VERSION, INLINE_CHART_VERSION, requestedChartVersion, withChartVersion } from './upgrade';

interface Props {
  tenant: Tenant;
  editor: Editor<Tenant>;
}

/** The field for the version of the vCluster chart. */
export function ChartVersion({ tenant, editor }: Props) {
  const pinned = tenant.spec?.templateRef?.name && definitionOf(tenant).helmRelease?.chart?.version;
  const running = tenant.status?.helm?.chartVersion;
  return (
    <ChartVersionField
      project={projectOf(tenant)}
      description={
        pinned ? 'The template sets the version.' : 'An exact version of the chart. Downgrades are rejected.'
      }
      placeholder={running && `${running} (current)`}
      disabled={Boolean(pinned)}
      value={pinned || requestedChartVersion(editor.draft)}
      error={editor.errorAt(INLINE_CHART_VERSION) ?? editor.errorAt(CHART_VERSION)}
      onChange={(version) => editor.setDraft(withChartVersion(editor.draft, version || undefined))}
    />
  );
}

/** Says what happens if the draft asks for another version of the chart. */
export function ChartChange({ tenant, editor }: Props) {
  const from = tenant.status?.helm?.chartVersion;
  const to = requestedChartVersion(editor.draft).replace(/^v/, '');
  if (!from || !to || from === to) return null;
  return (
    <Notice tone="warning" title={`vCluster ${from} → ${to}`}>
      The values are checked against the new chart first. The control plane then restarts, while workloads keep running.
      If it does not become ready, the chart and the values are rolled back together.
    </Notice>
  );
}
