import { NumberInput, Select, Switch, TagsInput } from '@mantine/core';
import { MapPin, Plus } from 'lucide-react';
import { useList } from '@/api/live';
import { objectKey, REGIONS } from '@/api/resources';
import { ActionButton } from '@/components/actions';
import { FormDrawer } from '@/components/editor/ObjectForm';
import { useEditor, type Editor } from '@/components/editor/useEditor';
import { EmptyState } from '@/components/states';
import { DataTable, type Column } from '@/components/table/DataTable';
import { useSearchParams } from '@/lib/navigation';
import { DeleteItem } from '../nodes/DeleteItem';
import { NameField } from '../nodes/fields';
import { EditGuard } from '../projects/EditGuard';
import { useNames } from '../projects/PolicyFields';
import { PLACEMENT_POLICIES, type PlacementPolicy } from './kinds';
import {
  DEFAULT_WAIT_SECONDS,
  describeAllowed,
  describeFailback,
  describeFailover,
  describePreferred,
  FAILBACK_WAIT_SECONDS,
  HELM_WAIT_SECONDS,
} from './policy';
import { StandbySelect } from './StandbySelect';

const NEW_POLICY: PlacementPolicy = { metadata: { name: '' }, spec: {} };

const COLUMNS: Column<PlacementPolicy>[] = [
  { id: 'name', header: 'Name', value: ({ metadata }) => metadata.name },
  { id: 'allowed', header: 'Allowed regions', value: ({ spec }) => describeAllowed(spec) },
  { id: 'preferred', header: 'Preferred regions', value: ({ spec }) => describePreferred(spec) },
  {
    id: 'failover',
    header: 'Failover',
    width: 140,
    value: ({ spec }) => (spec?.failover ? describeFailover(spec) : 'Default'),
  },
  { id: 'failback', header: 'Failback', value: ({ spec }) => (spec?.failback ? describeFailback(spec) : 'Default') },
  { id: 'standby', header: 'Standby', width: 100, value: ({ spec }) => describeSwitch(spec?.standby) },
];

function describeSwitch(value: boolean | undefined): string {
  if (value === undefined) return 'Default';
  return value ? 'On' : 'Off';
}

function menu(policy: PlacementPolicy) {
  const consequence = 'It can be deleted only if no project or tenant cluster selects it.';
  return <DeleteItem resource={PLACEMENT_POLICIES} object={policy} noun="policy" consequence={consequence} />;
}

export function PoliciesTab() {
  const [params, update] = useSearchParams();
  const list = useList(PLACEMENT_POLICIES);
  const shown = params.create ? NEW_POLICY : list.items.find(({ metadata }) => metadata.name === params.edit);

  const create = (
    <ActionButton
      icon={Plus}
      requires={{ verb: 'create', resource: PLACEMENT_POLICIES }}
      onClick={() => update({ create: 'true' }, { push: true })}
    >
      Create policy
    </ActionButton>
  );

  return (
    <>
      <DataTable
        label="Placement policies"
        list={list}
        columns={COLUMNS}
        defaultSort="name"
        rowKey={objectKey}
        onRowClick={({ metadata }) => update({ edit: metadata.name }, { push: true })}
        rowMenu={menu}
        toolbar={create}
        empty={
          <EmptyState icon={MapPin} title="No placement policies">
            Without a policy, a tenant cluster fails over after {DEFAULT_WAIT_SECONDS} seconds ({HELM_WAIT_SECONDS}{' '}
            under the helm runtime) to any connected cluster that its project allows. An administrator can create one,
            for projects and tenant clusters to select.
          </EmptyState>
        }
      />
      {shown && (
        <PolicyDrawer
          key={shown.metadata.name}
          policy={shown}
          onClose={() => update({ create: undefined, edit: undefined })}
        />
      )}
    </>
  );
}

function PolicyDrawer({ policy, onClose }: { policy: PlacementPolicy; onClose: () => void }) {
  const editor = useEditor(PLACEMENT_POLICIES, policy);
  const regions = useNames(REGIONS);

  const allowed = editor.list('spec.allowedRegions');
  const title = editor.isNew ? 'Create a placement policy' : `Placement policy ${policy.metadata.name}`;

  return (
    <FormDrawer title={title} editor={editor} onClose={onClose}>
      <EditGuard requires={editor.requires}>
        <NameField editor={editor} />
        <TagsInput
          label="Allowed regions"
          description="Leave it empty to allow all. A tenant cluster's policy can only narrow its project's."
          data={regions}
          {...allowed}
        />
        <TagsInput
          label="Preferred regions"
          description="They are tried first, in this order."
          data={allowed.value.length > 0 ? [...new Set(allowed.value)] : regions}
          {...editor.list('spec.preferredRegions')}
        />
        <MoveFields editor={editor} kind="failover" />
        <MoveFields editor={editor} kind="failback" />
        <StandbySelect editor={editor} inherited="Default (off, unless the project's policy turns it on)" />
        <Switch
          label="Discard volumes"
          description="Lets a failover or a drain move a vCluster that has volume claims, which deletes its volumes. If unset, the project's policy decides."
          {...editor.flag('spec.discardVolumes')}
          onChange={({ currentTarget }) => editor.set('spec.discardVolumes', currentTarget.checked)}
        />
        <Select
          label="Backing store"
          description="Where new tenant clusters under the helm runtime keep their state."
          placeholder="Default"
          allowDeselect
          data={STORE_CHOICES}
          {...editor.text('spec.backingStore')}
          value={editor.draft.spec?.backingStore ?? null}
        />
      </EditGuard>
    </FormDrawer>
  );
}

const STORE_CHOICES = [
  { value: 'Platform', label: 'Tenant store of Hanse' },
  { value: 'Cluster', label: 'Connected cluster (no moves and no failover)' },
];

// An unset field differs from "On", which overrides a project's policy that turns failover off.
const FAILOVER_CHOICES = [
  { value: 'unset', label: "Default (on, unless the project's policy turns it off)" },
  { value: 'true', label: 'On' },
  { value: 'false', label: 'Off' },
];

const MOVES = {
  failover: {
    effect: 'Gives a tenant cluster another host if its own is unreachable or cannot run it.',
    label: 'Wait in seconds',
    description: 'How long the host must be unreachable first.',
    placeholder: `${DEFAULT_WAIT_SECONDS}, or ${HELM_WAIT_SECONDS} under the helm runtime`,
  },
  failback: {
    effect: 'Returns a tenant cluster to its requested region after a failover or a drain. It never deletes volumes.',
    label: 'Seconds before failback',
    description: 'How long the region must be healthy first.',
    placeholder: String(FAILBACK_WAIT_SECONDS),
  },
};

function MoveFields({ editor, kind }: { editor: Editor<PlacementPolicy>; kind: keyof typeof MOVES }) {
  const { enabled, afterSeconds } = editor.draft.spec?.[kind] ?? {};
  const { effect, ...wait } = MOVES[kind];

  return (
    <>
      <Select
        label={`Automatic ${kind}`}
        description={effect}
        data={FAILOVER_CHOICES}
        allowDeselect={false}
        value={String(enabled ?? 'unset')}
        error={editor.errorAt(`spec.${kind}.enabled`)}
        onChange={(value) => editor.set(`spec.${kind}.enabled`, value === 'unset' ? undefined : value === 'true')}
      />
      <NumberInput
        {...wait}
        allowDecimal={false}
        allowNegative={false}
        hideControls
        value={afterSeconds ?? ''}
        error={editor.errorAt(`spec.${kind}.afterSeconds`)}
        onChange={(value) => editor.set(`spec.${kind}.afterSeconds`, value === '' ? undefined : Number(value))}
      />
    </>
  );
}
