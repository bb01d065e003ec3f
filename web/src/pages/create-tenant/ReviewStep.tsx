import { Button, Group, Select, Stack, TextInput } from '@mantine/core';
import { useMutation } from '@tanstack/react-query';
import { ApiError } from '@/api/client';
import { TENANTS, type Project } from '@/api/resources';
import { useCan, useSelf } from '@/api/session';
import { create } from '@/api/write';
import { ActionButton } from '@/components/actions';
import { Facts, type Fact } from '@/components/Page';
import { isEqual } from '@/lib/json';
import { projectNamespace } from '@/lib/tenant';
import { fromOwner, SubjectSelect, toOwner } from '../access/SubjectSelect';
import { STANDBY_DESCRIPTION } from '../failover/standby';
import { useEndOfLife } from '../versions/catalog';
import { useProjectClusters } from './catalog';
import classes from './create.module.css';
import { FIELDS, kubernetesChoices, placementChoices, toTenant, type Draft } from './draft';
import { Equivalents } from './Equivalents';
import { displayValue, readValues, type Parameter } from './parameters';
import { DEFINITION_FIELDS, OtherErrors, type StepProps } from './ParametersStep';
import { causesAt, errorAt, locate, usePreview } from './preview';
import { StepForm } from './Steps';

const SHOWN = [
  FIELDS.name,
  FIELDS.description,
  FIELDS.owner,
  FIELDS.cluster,
  FIELDS.region,
  FIELDS.kubernetes,
  FIELDS.store,
  FIELDS.standby,
];
const STORES = [
  { value: '', label: 'Automatic' },
  { value: 'regional', label: 'Regional' },
];
const STANDBYS = [
  { value: '', label: 'Default' },
  { value: 'true', label: 'On' },
  { value: 'false', label: 'Off' },
];

async function createTenant(draft: Draft) {
  const tenant = toTenant(draft);
  if (draft.name) return create(TENANTS, tenant);
  throw new ApiError(422, 'The name is missing.', [{ field: FIELDS.name, message: 'enter a name' }]);
}

export function ReviewStep({ parameters, ...props }: StepProps & { project: Project; parameters: Parameter[] }) {
  const { draft, onBack, onNext } = props;
  const preview = usePreview(draft);
  const creation = useMutation({ mutationFn: createTenant });
  const submit = () => {
    if (!creation.isPending) creation.mutate(draft, { onSuccess: onNext });
  };

  const failure = creation.error && isEqual(creation.variables, draft) ? locate(creation.error) : undefined;
  const error = creation.isPending || creation.isSuccess ? undefined : (failure ?? preview?.error);

  const edit = causesAt(error, ...DEFINITION_FIELDS).length > 0 && (
    <Button variant="default" onClick={onBack}>
      Edit parameters
    </Button>
  );
  const buttons = (
    <>
      <Button variant="default" onClick={onBack}>
        Back
      </Button>
      <ActionButton
        type="submit"
        requires={{ verb: 'create', resource: TENANTS, namespace: projectNamespace(draft.project) }}
        loading={creation.isPending}
      >
        Create tenant cluster
      </ActionButton>
    </>
  );

  const values = readValues(draft.parameters);
  const facts: Fact[] = [
    ['Project', draft.project],
    ['Template', draft.template ? `${draft.template} ${draft.version ?? ''}` : 'None'],
  ];
  const parameterFacts = parameters.map((parameter): Fact => [
    parameter.label || parameter.variable || '',
    displayValue(parameter, values?.get(parameter.variable ?? '')),
  ]);

  return (
    <StepForm
      label="Review"
      onSubmit={submit}
      notices={<OtherErrors error={error} shown={SHOWN} action={edit} />}
      buttons={buttons}
    >
      <div className={classes.split}>
        <Stack gap="sm">
          <Fields {...props} error={error} />
          <Select
            label="Store"
            description="With a regional store, writes are faster, but the tenant cluster does not survive the loss of its region."
            placeholder="Automatic"
            data={STORES}
            value={draft.store}
            error={errorAt(error, FIELDS.store)}
            onChange={(store) => props.onChange({ store: store ?? '' })}
          />
          <Select
            label="Standby"
            description={STANDBY_DESCRIPTION}
            placeholder="Default"
            data={STANDBYS}
            value={draft.standby}
            error={errorAt(error, FIELDS.standby)}
            onChange={(standby) => props.onChange({ standby: standby ?? '' })}
          />
          <div className={classes.summary}>
            <Facts facts={[...facts, ...parameterFacts]} />
          </div>
        </Stack>
        <Equivalents draft={draft} preview={preview} />
      </div>
    </StepForm>
  );
}

function Fields({ project, draft, onChange, error }: StepProps & { project: Project; error?: ApiError }) {
  const clusters = useProjectClusters(project);
  const self = useSelf();
  const hasEnded = useEndOfLife();
  const namespace = projectNamespace(draft.project);
  const mayAssign = useCan({ verb: 'create', resource: TENANTS, namespace, subresource: 'access' });

  const me = self.user ? { user: self.user.name } : { team: self.team?.name };
  const toOption = (value: string) => ({ value, label: hasEnded(value) ? `${value} (end of life)` : value });

  return (
    <>
      <TextInput
        label="Name"
        required
        autoFocus
        autoComplete="off"
        spellCheck={false}
        description="Lower-case letters, digits and hyphens. It cannot be changed later"
        value={draft.name}
        error={errorAt(error, FIELDS.name)}
        onChange={(event) => onChange({ name: event.currentTarget.value.trim() })}
      />
      <TextInput
        label="Description"
        placeholder="What it is for"
        value={draft.description}
        error={errorAt(error, FIELDS.description)}
        onChange={(event) => onChange({ description: event.currentTarget.value })}
      />
      <SubjectSelect
        label="Owner"
        project={draft.project}
        disabled={!mayAssign.allowed}
        description={
          mayAssign.reason
            ? 'You may not choose another owner in this project'
            : 'Whose quota it counts against: you or your team, unless you are a global administrator'
        }
        value={fromOwner(draft.owner ?? me)}
        error={errorAt(error, FIELDS.owner)}
        onChange={(subject) => onChange({ owner: isEqual(toOwner(subject), me) ? undefined : toOwner(subject) })}
      />
      <Group grow align="start">
        <Select
          label="Placement"
          description="In an outage it may run elsewhere. By default, it then returns to a region that you choose here."
          placeholder="Automatic"
          data={[{ value: '', label: 'Automatic' }, ...placementChoices(clusters)]}
          value={draft.placement}
          error={errorAt(error, FIELDS.cluster, FIELDS.region)}
          onChange={(choice) => {
            const placement = choice ?? '';
            const isAvailable = kubernetesChoices(clusters, placement).includes(draft.kubernetes);
            onChange({ placement, kubernetes: isAvailable ? draft.kubernetes : '' });
          }}
        />
        <Select
          label="Kubernetes version"
          placeholder="Default"
          data={[{ value: '', label: 'Default' }, ...kubernetesChoices(clusters, draft.placement).map(toOption)]}
          value={draft.kubernetes}
          error={errorAt(error, FIELDS.kubernetes)}
          onChange={(kubernetes) => onChange({ kubernetes: kubernetes ?? '' })}
        />
      </Group>
    </>
  );
}
