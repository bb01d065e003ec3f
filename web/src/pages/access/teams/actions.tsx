import { useMutation } from '@tanstack/react-query';
import { Trash2, UserMinus } from 'lucide-react';
import { useState } from 'react';
import { TEAMS, type Team } from '@/api/resources';
import { remove } from '@/api/write';
import { ActionMenuItem } from '@/components/actions';
import { confirm } from '@/components/ConfirmDialog';
import { notifySuccess } from '@/components/notify';
import { ErrorNotice } from '@/components/states';
import { command } from '@/lib/format';
import { DialogForm } from '../parts';
import type { Subject } from '../subjects';
import { SubjectSelect } from '../SubjectSelect';
import { setMember, type Membership } from './membership';

export function TeamMenuItems({ team, onDeleted }: { team: Team; onDeleted?: () => void }) {
  const { name } = team.metadata;
  const onClick = () =>
    confirm({
      title: `Delete team ${name}?`,
      body: 'This deletes its access keys and removes it from all projects and access lists. What it owned remains, without an owner.',
      action: 'Delete team',
      danger: true,
      typeToConfirm: name,
      cli: command('hanse', 'team', 'delete', name),
      run: async () => {
        await remove(TEAMS, team);
        notifySuccess(`Deleted ${name}.`);
        onDeleted?.();
      },
    });
  return (
    <ActionMenuItem icon={Trash2} danger requires={{ verb: 'delete', resource: TEAMS, name }} onClick={onClick}>
      Delete
    </ActionMenuItem>
  );
}

export function RemoveMemberItem({ membership: { team, user, direct, groups } }: { membership: Membership }) {
  const onClick = () =>
    confirm({
      title: `Remove ${user} from ${team}?`,
      body:
        groups.length > 0
          ? `${user} remains a member through the group ${groups[0]}.`
          : `${user} loses the team's permissions, and the team's keys that ${user} created stop working.`,
      action: 'Remove',
      danger: true,
      cli: command('hanse', 'team', 'remove', team, user),
      run: () => setMember(team, user, false),
    });
  return (
    <ActionMenuItem
      icon={UserMinus}
      danger
      requires={{ verb: 'patch', resource: TEAMS, name: team }}
      disabledReason={!direct && 'This membership comes from a group. Change the groups of the user or the team.'}
      onClick={onClick}
    >
      Remove from team
    </ActionMenuItem>
  );
}

interface AddMemberProps {
  /** The user or the team. The dialog asks for the other. */
  to: Subject;
  existing: Membership[];
  close: () => void;
}

export function AddMemberDialog({ to, existing, close }: AddMemberProps) {
  const [chosen, setChosen] = useState<Subject>();
  const [missing, setMissing] = useState(false);

  const kind = to.kind === 'Team' ? 'User' : 'Team';
  const team = to.kind === 'Team' ? to.name : (chosen?.name ?? 'TEAM');
  const user = to.kind === 'Team' ? (chosen?.name ?? 'USER') : to.name;
  const adding = useMutation({ mutationFn: () => setMember(team, user, true), onSuccess: close });

  return (
    <DialogForm
      title={to.kind === 'Team' ? `Add a member to ${team}` : `Add ${user} to a team`}
      action="Add"
      cli={command('hanse', 'team', 'add', team, user)}
      pending={adding.isPending}
      onSubmit={() => (chosen ? adding.mutate() : setMissing(true))}
      close={close}
    >
      <SubjectSelect
        label={kind}
        only={kind}
        data-autofocus
        value={chosen}
        onChange={setChosen}
        error={missing && !chosen && `Choose a ${kind.toLowerCase()}.`}
        exclude={existing
          .filter(({ direct }) => direct)
          .map((entry) => ({ kind, name: kind === 'User' ? entry.user : entry.team }))}
      />
      <ErrorNotice error={adding.error} />
    </DialogForm>
  );
}
