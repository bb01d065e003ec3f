import { Group, Select, Text, TextInput } from '@mantine/core';
import { FileCode, LayoutTemplate, Search, type LucideIcon } from 'lucide-react';
import { useId, useState, type ReactNode } from 'react';
import { TENANTS, type Project, type Template } from '@/api/resources';
import { ActionButton } from '@/components/actions';
import { LinkButton } from '@/components/AppLink';
import { Badge } from '@/components/Badge';
import { ErrorState, Loading, Notice } from '@/components/states';
import { plural } from '@/lib/format';
import { projectNamespace } from '@/lib/tenant';
import type { Catalog } from './catalog';
import classes from './create.module.css';
import type { Draft } from './draft';
import { StepForm } from './Steps';
import { parametersOf, versionChoices, versionsOf } from './versions';

/** Number of templates above which there is a search field. */
const SEARCH_THRESHOLD = 6;

interface Props {
  projects: Project[];
  catalog: Catalog;
  draft: Draft;
  /** False while neither a template nor "No template" is chosen. */
  hasChoice: boolean;
  onProject: (project: string) => void;
  onChoose: (template: string | undefined, version?: string) => void;
  onNext: () => void;
}

export function TemplateStep(props: Props) {
  const { projects, catalog, draft, hasChoice, onProject, onNext } = props;
  const [search, setSearch] = useState('');

  const options = projects.map(({ metadata: { name }, spec }) => ({
    value: name,
    label: spec?.displayName && spec.displayName.toLowerCase() !== name ? `${spec.displayName} (${name})` : name,
  }));
  const buttons = (
    <>
      <LinkButton to="/tenants" variant="default">
        Cancel
      </LinkButton>
      <ActionButton
        type="submit"
        requires={{ verb: 'create', resource: TENANTS, namespace: projectNamespace(draft.project) }}
        disabledReason={!hasChoice && 'Choose a template first.'}
      >
        Continue
      </ActionButton>
    </>
  );

  return (
    <StepForm label="Template" onSubmit={onNext} buttons={buttons}>
      <Group justify="space-between" align="end" mb="md">
        <Select
          label="Project"
          w={320}
          searchable
          limit={200}
          data={options}
          value={draft.project}
          onChange={(name) => name && onProject(name)}
        />
        {(catalog.templates.length > SEARCH_THRESHOLD || search) && (
          <TextInput
            aria-label="Search templates"
            placeholder="Search templates"
            leftSection={<Search size={14} />}
            value={search}
            onChange={(event) => setSearch(event.currentTarget.value)}
          />
        )}
      </Group>
      <Cards {...props} search={search.toLowerCase()} />
    </StepForm>
  );
}

function Cards({ catalog, draft, hasChoice, onChoose, search }: Props & { search: string }) {
  if (catalog.loading) return <Loading />;
  if (catalog.error) return <ErrorState error={catalog.error} />;

  const { templates, defaultTemplate, templateRequired } = catalog;
  if (templates.length === 0 && templateRequired) {
    return (
      <Notice tone="warning" title="This project requires a template, but allows none">
        Choose another project, or ask an administrator to allow a template in this one.
      </Notice>
    );
  }

  const isDefault = (template: Template) => template.metadata.name === defaultTemplate;
  const matchesSearch = ({ metadata, spec }: Template) =>
    [metadata.name, spec?.displayName, spec?.description].join(' ').toLowerCase().includes(search);
  const shown = templates
    .filter((template) => template.metadata.name === draft.template || matchesSearch(template))
    .sort((a, b) => Number(isDefault(b)) - Number(isDefault(a)));

  return (
    <div className={classes.cards} role="radiogroup" aria-label="Template">
      {shown.map((template) => {
        const { name } = template.metadata;
        const checked = name === draft.template;
        const title = template.spec?.displayName || name;
        const version = (checked && draft.version) || versionsOf(template)[0];
        const choices = versionChoices(template);
        const isListed = choices.some(({ items }) => items.some(({ value }) => value === version));
        return (
          <Card
            key={name}
            icon={LayoutTemplate}
            title={title}
            description={template.spec?.description}
            badge={isDefault(template) && <Badge tone="info">Default</Badge>}
            checked={checked}
            onChoose={() => onChoose(name)}
          >
            <Text c="dimmed" size="xs">
              {plural(parametersOf(template, version).length, 'parameter')}
            </Text>
            {version && (
              <Select
                size="xs"
                w={150}
                aria-label={`Version of ${title}`}
                comboboxProps={{ width: 200, position: 'bottom-end' }}
                data={isListed ? choices : [version, ...choices]}
                value={version}
                onChange={(next) => onChoose(name, next ?? undefined)}
              />
            )}
          </Card>
        );
      })}
      <Card
        icon={FileCode}
        title="No template"
        description="Write the vcluster.yaml yourself"
        checked={hasChoice && !draft.template}
        disabledReason={templateRequired}
        onChoose={() => onChoose(undefined)}
      />
    </div>
  );
}

interface CardProps {
  icon: LucideIcon;
  title: string;
  description?: string;
  badge?: ReactNode;
  checked: boolean;
  disabledReason?: string;
  onChoose: () => void;
  children?: ReactNode;
}

function Card({ icon: Icon, title, description, badge, checked, disabledReason, onChoose, children }: CardProps) {
  const id = useId();
  return (
    <div className={classes.card} data-checked={checked || undefined} data-disabled={disabledReason ? true : undefined}>
      <label>
        <span className={classes.cardIcon}>
          <Icon size={16} aria-hidden />
        </span>
        <strong>{title}</strong>
        {badge}
        <input
          type="radio"
          name="template"
          aria-label={title}
          aria-describedby={id}
          checked={checked}
          disabled={Boolean(disabledReason)}
          onChange={onChoose}
        />
      </label>
      <Text id={id} c="dimmed" lineClamp={3} flex={1}>
        {disabledReason ?? description}
      </Text>
      <div className={classes.cardFooter}>{children}</div>
    </div>
  );
}
