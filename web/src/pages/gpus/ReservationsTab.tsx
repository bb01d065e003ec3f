import { Autocomplete, Select, Text, TextInput } from '@mantine/core';
import { CalendarClock, Plus } from 'lucide-react';
import { useList } from '@/api/live';
import { objectKey, PROJECTS } from '@/api/resources';
import { ActionButton } from '@/components/actions';
import { Age } from '@/components/Age';
import { FormDrawer } from '@/components/editor/ObjectForm';
import { useEditor, type Editor } from '@/components/editor/useEditor';
import { EmptyState } from '@/components/states';
import { DataTable, type Column } from '@/components/table/DataTable';
import { useSearchParams } from '@/lib/navigation';
import { DeleteItem } from '../nodes/DeleteItem';
import { CountField, NameField } from '../nodes/fields';
import { GPU_RESERVATIONS, type GpuReservation } from '../nodes/kinds';
import { Phase } from '../nodes/Phase';
import { EditGuard } from '../projects/EditGuard';
import { Share } from './Share';
import { useReport } from './useReport';

const NEW_RESERVATION: GpuReservation = { metadata: { name: '' }, spec: { gpus: 8 } };

const DRAIN_NOTE =
  'It holds whole machines that the project may claim. If too few are free, the newest nodes of other projects are ' +
  'drained, and pods that remain at the start are deleted.';

const problemOf = ({ status }: GpuReservation) => status?.conditions?.find((one) => one.status === 'False')?.message;

const phaseOf = (reservation: GpuReservation) =>
  problemOf(reservation) ? 'Degraded' : (reservation.status?.phase ?? 'Pending');

const machinesOf = ({ status }: GpuReservation) =>
  Object.entries(status?.machines ?? {})
    .map(([nodeType, count]) => `${count} × ${nodeType}`)
    .join(', ');

function timeColumn(id: 'start' | 'end', header: string): Column<GpuReservation> {
  return {
    id,
    header,
    width: 96,
    unsearchable: true,
    value: ({ spec }) => spec?.[id],
    cell: ({ spec }) => <Age time={spec?.[id]} relative />,
  };
}

const COLUMNS: Column<GpuReservation>[] = [
  { id: 'name', header: 'Name', value: ({ metadata }) => metadata.name },
  {
    id: 'phase',
    header: 'Phase',
    width: 120,
    facet: true,
    value: phaseOf,
    cell: (reservation) => <Phase phase={phaseOf(reservation)} hint={problemOf(reservation)} />,
  },
  { id: 'project', header: 'Project', facet: true, value: ({ spec }) => spec?.project },
  { id: 'model', header: 'Model', facet: true, value: ({ spec }) => spec?.model },
  {
    id: 'gpus',
    header: 'Allocated',
    width: 170,
    unsearchable: true,
    value: ({ status }) => status?.used ?? 0,
    cell: ({ metadata, spec, status }) => (
      <Share count={status?.used} limit={spec?.gpus} label={`Allocated GPUs of ${metadata.name}`} />
    ),
  },
  {
    id: 'machines',
    header: 'Machines',
    value: machinesOf,
    cell: (reservation) => <span title={machinesOf(reservation)}>{machinesOf(reservation)}</span>,
  },
  timeColumn('start', 'Start'),
  timeColumn('end', 'End'),
];

export function ReservationsTab() {
  const [params, update] = useSearchParams();
  const list = useList(GPU_RESERVATIONS);
  const shown = params.create ? NEW_RESERVATION : list.items.find(({ metadata }) => metadata.name === params.edit);

  return (
    <>
      <DataTable
        label="Reservations"
        list={list}
        columns={COLUMNS}
        defaultSort="start"
        rowKey={objectKey}
        onRowClick={({ metadata }) => update({ edit: metadata.name }, { push: true })}
        rowMenu={(reservation) => (
          <DeleteItem
            resource={GPU_RESERVATIONS}
            object={reservation}
            noun="reservation"
            consequence="Other projects can then claim its GPUs. The project keeps the nodes that it has."
          />
        )}
        toolbar={
          <ActionButton
            icon={Plus}
            requires={{ verb: 'create', resource: GPU_RESERVATIONS }}
            onClick={() => update({ create: 'true' }, { push: true })}
          >
            Reserve GPUs
          </ActionButton>
        }
        empty={
          <EmptyState icon={CalendarClock} title="No reservations">
            A reservation holds GPUs of one model for a project during a time window.
          </EmptyState>
        }
      />
      {shown && (
        <ReservationDrawer
          key={shown.metadata.name}
          reservation={shown}
          onClose={() => update({ create: undefined, edit: undefined })}
        />
      )}
    </>
  );
}

function ReservationDrawer({ reservation, onClose }: { reservation: GpuReservation; onClose: () => void }) {
  const editor = useEditor(GPU_RESERVATIONS, reservation);
  const { isNew } = editor;
  const projects = useList(PROJECTS).items.map(({ metadata }) => metadata.name);
  const models = useReport().data?.flatMap(({ model }) => model || []);
  const project = editor.text('spec.project');

  return (
    <FormDrawer
      title={isNew ? 'Reserve GPUs' : `Reservation ${reservation.metadata.name}`}
      editor={editor}
      submitLabel={isNew ? 'Reserve' : 'Save'}
      onClose={onClose}
    >
      <EditGuard requires={editor.requires}>
        <NameField editor={editor} />
        <Select
          label="Project"
          required
          searchable
          readOnly={!isNew}
          data={projects}
          {...project}
          value={project.value || null}
        />
        <Autocomplete label="GPU model" required readOnly={!isNew} data={models} {...editor.text('spec.model')} />
        <CountField editor={editor} path={['spec', 'gpus']} label="Number of GPUs" required />
        <TimeField
          editor={editor}
          path="spec.start"
          label="Start (UTC)"
          description={isNew ? 'Leave it empty to start now.' : undefined}
        />
        <TimeField editor={editor} path="spec.end" label="End (UTC)" required />
        <Text c="dimmed">
          {isNew ? DRAIN_NOTE : 'A reservation can only shrink. For more GPUs or more time, create another one.'}
        </Text>
      </EditGuard>
    </FormDrawer>
  );
}

interface TimeFieldProps {
  editor: Editor<GpuReservation>;
  path: string;
  label: string;
  description?: string;
  required?: boolean;
}

function TimeField({ editor, path, ...input }: TimeFieldProps) {
  const { value, error, onChange } = editor.text(path);
  // The YAML may have a time with another offset.
  const utc = new Date(value).toJSON() as string | null;
  return (
    <TextInput
      {...input}
      type="datetime-local"
      max="9999-12-31T23:59"
      value={utc?.slice(0, 16) ?? ''}
      error={error}
      onChange={({ currentTarget }) => onChange(currentTarget.value && `${currentTarget.value}:00Z`)}
    />
  );
}
