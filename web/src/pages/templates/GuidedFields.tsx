import { Autocomplete, Title } from '@mantine/core';
import { useState } from 'react';
import type { Template } from '@/api/resources';
import type { Editor } from '@/components/editor/useEditor';
import { getIn } from '@/lib/json';
import type { Parameter } from '../create-tenant/parameters';
import { readSetting, writeSetting } from './templatedYaml';
import classes from './templates.module.css';
import { VALUES } from './versioning';

interface Field {
  label: string;
  /** Path in the vcluster.yaml. */
  path: string[];
  /** What applies without a value. */
  placeholder: string;
  suggestions?: string[];
}

const quota = (label: string, name: string): Field => ({
  label,
  path: ['policies', 'resourceQuota', 'quota', name],
  placeholder: 'No limit',
});

const CONTROL_PLANE: Field[] = [
  {
    label: 'Kubernetes version',
    path: ['controlPlane', 'distro', 'k8s', 'version'],
    placeholder: 'Default of the host',
  },
  {
    label: 'Pod security',
    path: ['policies', 'podSecurityStandard'],
    placeholder: 'Not enforced',
    suggestions: ['privileged', 'baseline', 'restricted'],
  },
];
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
  const shared = {
    source,
    references: [...new Set(references)],
    onChange: (text: string) => editor.set(`${path}.${VALUES}`, text || undefined),
  };
  const fields = (list: Field[]) => list.map((field) => <Setting key={field.label} field={field} {...shared} />);
  return (
    <div className={classes.fields}>
      {fields(CONTROL_PLANE)}
      <Autocomplete
        className={classes.wide}
        label="Role inside the tenant cluster"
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
    </div>
  );
}

interface SettingProps {
  field: Field;
  source: string;
  /** Expressions that insert a parameter. */
  references: string[];
  onChange: (source: string) => void;
}

function Setting({ field, source, references, onChange }: SettingProps) {
  // An expression cannot be written until it is complete. It is dropped if the text changes in another way.
  const [unfinished, setUnfinished] = useState<{ text: string; source: string }>();
  const pending = unfinished?.source === source ? unfinished.text : undefined;
  const { text = '', locked } = readSetting(source, field.path);
  const change = (value: string) => {
    const written = writeSetting(source, field.path, value);
    setUnfinished(written === undefined ? { text: value, source } : undefined);
    if (written !== undefined) onChange(written);
  };
  return (
    <Autocomplete
      label={field.label}
      placeholder={locked ? 'See vcluster.yaml' : field.placeholder}
      description={locked}
      disabled={Boolean(locked)}
      data={[...(field.suggestions ?? []), ...references]}
      value={pending ?? text}
      error={pending !== undefined && 'Not applied yet. Complete the expression, or edit the vcluster.yaml.'}
      onChange={change}
    />
  );
}
