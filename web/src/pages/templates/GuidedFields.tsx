import { Title } from '@mantine/core';
import type { Template } from '@/api/resources';
import type { Editor } from '@/components/editor/useEditor';
import { getIn } from '@/lib/json';
import type { Parameter } from '../create-tenant/parameters';
import { Setting, Suggest, type SettingProps } from '../definition/fields';
import { ChartVersionField, KubernetesSetting, ValuesSections } from '../definition/ValuesForm';
import classes from './templates.module.css';
import { VALUES } from './versioning';

type Field = Omit<SettingProps, 'values'>;

const quota = (label: string, name: string): Field => ({
  label,
  path: ['policies', 'resourceQuota', 'quota', name],
  placeholder: 'No limit',
});

const POD_SECURITY: Field = {
  label: 'Pod security',
  path: ['policies', 'podSecurityStandard'],
  placeholder: 'Not enforced',
  suggestions: ['privileged', 'baseline', 'restricted'],
};
const INACTIVITY: Field[] = [
  {
    label: 'Sleep after',
    path: ['sleep', 'auto', 'afterInactivity'],
    placeholder: 'Never',
    suggestions: ['30m', '1h', '8h'],
  },
  {
    label: 'Delete after',
    path: ['deletion', 'auto', 'afterInactivity'],
    placeholder: 'Never',
    suggestions: ['24h', '168h', '720h'],
  },
];
const QUOTA = [
  quota('Pods', 'count/pods'),
  quota('CPU requests', 'requests.cpu'),
  quota('Memory requests', 'requests.memory'),
  quota('NVIDIA GPUs', 'requests.nvidia.com/gpu'),
];

/** Fields for the most common settings of the version at `path`. They edit its vcluster.yaml in place. */
export function GuidedFields({ editor, path }: { editor: Editor<Template>; path: string }) {
  const source = String(getIn(editor.draft, `${path}.${VALUES}`) ?? '');
  const parameters = (getIn(editor.draft, `${path}.parameters`) ?? []) as Parameter[];
  const references = parameters.flatMap(({ variable }) =>
    variable && /^[\w.]+$/.test(variable) ? `{{ .Values.${variable} | quote }}` : [],
  );

  const values = {
    source,
    references: [...new Set(references)],
    onChange: (text: string) => editor.set(`${path}.${VALUES}`, text || undefined),
  };
  const fields = (list: Field[]) => list.map((field) => <Setting key={field.label} values={values} {...field} />);

  return (
    <div className={classes.fields}>
      <KubernetesSetting values={values} />
      <ChartVersionField {...editor.text(`${path}.template.helmRelease.chart.version`)} />
      {fields([POD_SECURITY])}
      <Suggest
        label="Role inside"
        description="The ClusterRole of the owner, and the default for others with access."
        placeholder="cluster-admin"
        data={['cluster-admin', 'admin', 'edit', 'view']}
        {...editor.text(`${path}.template.access.defaultClusterRole`)}
      />
      <Title order={3} className={classes.wide} mt={8}>
        When inactive
      </Title>
      {fields(INACTIVITY)}
      <Title order={3} className={classes.wide} mt={8}>
        Quota of each tenant cluster
      </Title>
      {fields(QUOTA)}
      <div className={classes.wide}>
        <ValuesSections values={values} />
      </div>
    </div>
  );
}
