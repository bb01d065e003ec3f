import { Button, Group } from '@mantine/core';
import { useMutation, useQuery } from '@tanstack/react-query';
import { request } from '@/api/client';
import { apiPath, resource } from '@/api/resources';
import { write } from '@/api/write';
import { ErrorNotice, Notice } from '@/components/states';
import { builtInRole, type Member } from './members';

const INVITATIONS = resource('hanse.dev/v1', 'ProjectInvitation', 'projectinvitations');

interface Invitation {
  metadata: { name: string };
  spec: { project: string; member: Member; invitedBy: string };
}

/** The pending invitations of the user and their teams. */
export function Invitations() {
  const { data } = useQuery({
    queryKey: ['invitations'],
    queryFn: () => request<{ items: Invitation[] }>(apiPath(INVITATIONS)),
  });
  return data?.items.map((item) => <InvitationNotice key={item.metadata.name} {...item} />);
}

function InvitationNotice({ metadata: { name }, spec: { project, member, invitedBy } }: Invitation) {
  const answer = useMutation({
    mutationFn: (method: 'PUT' | 'DELETE') => write(apiPath(INVITATIONS, { name }), { method }),
  });
  if (answer.isSuccess) return null;
  const buttons = (
    <Group gap="xs" wrap="nowrap">
      <Button variant="default" disabled={answer.isPending} onClick={() => answer.mutate('DELETE')}>
        Decline
      </Button>
      <Button disabled={answer.isPending} onClick={() => answer.mutate('PUT')}>
        Accept
      </Button>
    </Group>
  );
  return (
    <>
      <Notice title={`Invitation to project ${project}`} action={buttons}>
        {invitedBy} invites {member.kind === 'Team' ? `your team ${member.name}` : 'you'} with the role{' '}
        {builtInRole(member.clusterRole)?.label ?? member.clusterRole}. The members of a project see each other.
      </Notice>
      <ErrorNotice error={answer.error} />
    </>
  );
}
