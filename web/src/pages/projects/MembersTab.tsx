import { Button, Checkbox, Group, Modal, Radio, SegmentedControl, Stack } from '@mantine/core';
import { useMutation, useQuery } from '@tanstack/react-query';
import { Pencil, Plus, UserMinus, Users } from 'lucide-react';
import { useMemo, useState, type FormEvent } from 'react';
import { ApiError, request } from '@/api/client';
import { useList } from '@/api/live';
import { objectPath, PROJECTS, ROLES, USERS, type Project } from '@/api/resources';
import { useCan, type Action } from '@/api/session';
import { patch } from '@/api/write';
import { ActionButton, ActionMenuItem } from '@/components/actions';
import { Badge } from '@/components/Badge';
import { CodeBlock } from '@/components/CodeBlock';
import { confirm } from '@/components/ConfirmDialog';
import { openDialog } from '@/components/dialogHost';
import { Owner } from '@/components/Owner';
import { EmptyState, ErrorNotice } from '@/components/states';
import { DataTable, type Column } from '@/components/table/DataTable';
import { useSearchParams } from '@/lib/navigation';
import { toYaml } from '@/lib/yaml';
import { fromOwner, SubjectSelect, toOwner, type Subject } from '../access/SubjectSelect';
import {
  BUILT_IN_ROLES,
  builtInRole,
  DEFAULT_ROLE,
  describeSubject,
  memberCommand,
  subjectOf,
  withRole,
  type ProjectRole,
} from './members';

/** Most attempts to change the members of a project that keeps changing. */
const MAX_ATTEMPTS = 5;
const EVERYONE: Subject = { kind: 'User', name: '*' };

/** Changes one member or invitation in the latest list, so that concurrent changes to other members are kept. */
async function setRole(project: Project, subject: Subject, role: string | undefined, invite = false): Promise<Project> {
  for (let attempt = 1; ; attempt++) {
    const { metadata, spec } = await request<Project>(objectPath(PROJECTS, project));
    const members = invite ? undefined : withRole(spec?.members ?? [], subject, role);
    const invitations = withRole(spec?.invitations ?? [], subject, invite ? role : undefined);
    try {
      return await patch(PROJECTS, project, {
        metadata: { resourceVersion: metadata.resourceVersion },
        spec: { members, invitations: invitations.length > 0 ? invitations : null },
      });
    } catch (error) {
      if (ApiError.from(error).code !== 409 || attempt === MAX_ATTEMPTS) throw error;
    }
  }
}

/** Returns the built-in project roles, and the custom ones if the user may list them. */
function useRoles(): ProjectRole[] {
  const enabled = useCan({ verb: 'list', resource: ROLES }).allowed;
  const { items } = useList(ROLES, { enabled, query: { labelSelector: 'loft.sh/project-role=true' } });
  return useMemo(() => {
    const custom = items.filter(({ metadata }) => !builtInRole(metadata.name));
    return BUILT_IN_ROLES.concat(
      custom.map(({ metadata: { name }, spec }) => ({
        name,
        label: spec?.displayName || name,
        description: spec?.description,
      })),
    );
  }, [items]);
}

interface Row {
  subject: Subject;
  displayName?: string;
  role: ProjectRole;
  isOwner?: boolean;
  isInvited?: boolean;
}

const COLUMNS: Column<Row>[] = [
  {
    id: 'name',
    header: 'Member',
    width: 190,
    value: ({ subject }) => (subject.name === '*' ? `All ${subject.kind.toLowerCase()}s` : subject.name),
    cell: ({ subject }) => (
      <Owner
        owner={toOwner(subject.name === '*' ? { ...subject, name: `All ${subject.kind.toLowerCase()}s` } : subject)}
      />
    ),
  },
  { id: 'displayName', header: 'Display name', width: 190, value: (row) => row.displayName },
  { id: 'kind', header: 'Kind', width: 80, facet: true, value: (row) => row.subject.kind },
  {
    id: 'role',
    header: 'Role',
    essential: true,
    width: 150,
    facet: true,
    value: (row) => row.role.label,
    cell: ({ role, isOwner, isInvited }) => (
      <>
        {role !== OWNER_ROLE && <Badge>{role.label}</Badge>} {isOwner && <Badge tone="info">Owner</Badge>}
        {isInvited && <Badge tone="info">Invited</Badge>}
      </>
    ),
  },
  {
    id: 'permissions',
    header: 'Permissions',
    wideOnly: true,
    cell: ({ role, isOwner }) => (isOwner ? BUILT_IN_ROLES[0] : role)?.description,
  },
];

const OWNER_ROLE: ProjectRole = { name: 'owner', label: 'Owner' };

type MemberNames = Partial<Record<'users' | 'teams', { info: { name: string; displayName?: string } }[]>>;

function useRows(project: Project): Row[] {
  const roles = useRoles();
  const { data: names } = useQuery({
    queryKey: ['project-members', project.metadata.uid, project.metadata.generation],
    queryFn: () => request<MemberNames>(objectPath(PROJECTS, project, 'members')),
    placeholderData: (previous) => previous,
  });
  return useMemo(() => {
    const owner = fromOwner(project.spec?.owner);
    const row = (subject: Subject, role: ProjectRole): Row => {
      const known = names?.[subject.kind === 'User' ? 'users' : 'teams']?.find(
        ({ info }) => info.name === subject.name,
      );
      const isOwner = subject.kind === owner?.kind && subject.name === owner.name;
      return { subject, role, isOwner, displayName: known?.info.displayName };
    };
    const invited = project.spec?.invitations ?? [];
    const members = [...(project.spec?.members ?? []), ...invited].map((member) => {
      const { clusterRole: name = '' } = member;
      const role = roles.find((other) => other.name === name) ?? { name, label: name };
      return { ...row(subjectOf(member), role), isInvited: invited.includes(member) };
    });
    return owner && !members.some(({ isOwner }) => isOwner) ? [row(owner, OWNER_ROLE), ...members] : members;
  }, [project, names, roles]);
}

const changeMembers = ({ metadata }: Project): Action => ({ verb: 'patch', resource: PROJECTS, name: metadata.name });

export function MembersTab({ project }: { project: Project }) {
  const [params, update] = useSearchParams();
  return (
    <>
      <DataTable
        label="Members"
        list={{ items: useRows(project) }}
        columns={COLUMNS}
        rowKey={({ subject, role, isInvited }) => `${subject.kind}/${subject.name}/${role.name}/${isInvited}`}
        rowMenu={(row) => <MemberMenuItems project={project} row={row} />}
        toolbar={
          <ActionButton
            icon={Plus}
            requires={changeMembers(project)}
            onClick={() => update({ create: 'true' }, { push: true })}
          >
            Add member
          </ActionButton>
        }
        empty={
          <EmptyState icon={Users} title="No members yet">
            Add users or teams, so that they can create tenant clusters here.
          </EmptyState>
        }
      />
      {params.create && <MemberDialog project={project} close={() => update({ create: undefined })} />}
    </>
  );
}

function MemberMenuItems({ project, row }: { project: Project; row: Row }) {
  const { name } = project.metadata;
  const guard = {
    requires: changeMembers(project),
    disabledReason: row.role === OWNER_ROLE && "Change the owner in the project's settings.",
  };

  const change = () => openDialog((close) => <MemberDialog project={project} row={row} close={close} />);
  const removeMember = () =>
    confirm({
      title: `Remove ${describeSubject(row.subject)} from ${name}?`,
      body: row.isInvited
        ? 'This withdraws the invitation.'
        : 'Unless they belong to the project in another way, they lose access to what they own in it, and their open shells close. Their shares, tokens and webhooks stop working. Their tenant clusters remain.',
      action: 'Remove',
      danger: true,
      cli: memberCommand(name, row.subject, undefined),
      run: () => setRole(project, row.subject, undefined, row.isInvited),
    });

  return (
    <>
      <ActionMenuItem {...guard} icon={Pencil} onClick={change}>
        Change role
      </ActionMenuItem>
      <ActionMenuItem {...guard} icon={UserMinus} onClick={removeMember} danger>
        Remove
      </ActionMenuItem>
    </>
  );
}

/** Adds a member, or changes the role of the one in `row`. */
function MemberDialog({ project, row, close }: { project: Project; row?: Row; close: () => void }) {
  const [subject, setSubject] = useState(row?.subject);
  const [role, choose] = useState(row?.role.name ?? DEFAULT_ROLE);
  const known = useRoles();
  const mayAdd = useCan({ verb: 'get', resource: USERS }).allowed;

  const invite = row ? Boolean(row.isInvited) : !mayAdd;
  const roles = row && !known.some(({ name }) => name === row.role.name) ? [...known, row.role] : known;
  const save = useMutation({
    mutationFn: (member: Subject) => setRole(project, member, role, invite),
    onSuccess: close,
  });

  const submit = (event: FormEvent) => {
    event.preventDefault();
    if (subject && !save.isPending) save.mutate(subject);
  };

  const verb = invite ? 'Invite' : 'Add';
  const title = row
    ? `Change the role of ${describeSubject(row.subject)}`
    : `${verb} a member to ${project.metadata.name}`;
  const fieldError = save.error
    ? ApiError.from(save.error).causes.find(({ field }) => !row && field.endsWith('.name'))
    : undefined;

  return (
    <Modal opened onClose={close} title={title} size={540}>
      <form onSubmit={submit}>
        <Stack>
          {!row && (
            <SubjectFields
              invite={invite}
              project={project}
              value={subject}
              onChange={setSubject}
              error={fieldError?.message}
            />
          )}
          <Radio.Group label="Role" value={role} onChange={choose}>
            <Stack gap={10} mt={4}>
              {roles.map(({ name, label, description }) => (
                <Radio key={name} value={name} label={label} description={description} />
              ))}
            </Stack>
          </Radio.Group>
          <Equivalent
            invite={invite}
            project={project.metadata.name}
            subject={subject ?? { kind: 'User', name: 'NAME' }}
            role={role}
          />
          <ErrorNotice error={!fieldError && save.error} />
          <Group justify="end" gap="xs">
            <Button variant="default" onClick={close}>
              Cancel
            </Button>
            <ActionButton
              type="submit"
              requires={changeMembers(project)}
              disabledReason={!subject && 'Choose a user or team.'}
              loading={save.isPending}
            >
              {row ? 'Change role' : verb}
            </ActionButton>
          </Group>
        </Stack>
      </form>
    </Modal>
  );
}

interface SubjectFieldsProps {
  project: Project;
  invite: boolean;
  value?: Subject;
  error?: string;
  onChange: (subject: Subject | undefined) => void;
}

function SubjectFields({ project, invite, value, error, onChange }: SubjectFieldsProps) {
  const isEveryone = value === EVERYONE;
  return (
    <Stack gap={8}>
      <SubjectSelect
        label="User or team"
        description={invite && 'Type the exact name. They become a member when they accept.'}
        data-autofocus
        value={isEveryone ? undefined : value}
        disabled={isEveryone}
        exclude={project.spec?.members?.map(subjectOf)}
        error={error}
        onChange={onChange}
      />
      {!invite && (
        <Checkbox
          label="All users, including future ones"
          checked={isEveryone}
          onChange={() => onChange(isEveryone ? undefined : EVERYONE)}
        />
      )}
    </Stack>
  );
}

function Equivalent(props: { project: string; subject: Subject; role: string; invite: boolean }) {
  const { project, subject, role, invite } = props;
  const [view, setView] = useState('CLI');
  return (
    <Stack gap={8}>
      <SegmentedControl
        size="xs"
        w="fit-content"
        aria-label="View as"
        data={['CLI', 'YAML']}
        value={view}
        onChange={setView}
      />
      {view === 'CLI' ? (
        <CodeBlock label="CLI equivalent" code={memberCommand(project, subject, role, invite)} />
      ) : (
        <CodeBlock
          label="YAML"
          code={`# An entry of spec.${invite ? 'invitations' : 'members'}\n${toYaml(withRole([], subject, role))}`}
        />
      )}
    </Stack>
  );
}
