import type { User } from '@/api/resources';
import { Notice } from '@/components/states';
import { sentence } from '@/lib/format';

const TITLES: Partial<Record<string, string>> = {
  Failing: 'Revalidation is failing at',
  Unchecked: 'Not revalidated at',
  Refused: 'Refused by',
};

const expiryNote = (time?: string) => (time ? ` Its groups expire on ${new Date(time).toLocaleString()}.` : '');

/** Tells why a user is suspended, and which of their accounts an identity provider has not confirmed. */
export function IdentityNotices({ user }: { user: User }) {
  const issuer = user.spec?.suspendedBy;
  const identities = (user.status?.identities ?? []).filter(({ message }) => message);

  return (
    <>
      {issuer && (
        <Notice tone="warning" title="Suspended">
          {`All sessions and keys of this user are rejected until the user signs in through ${issuer}.`}
        </Notice>
      )}
      {identities.map(({ issuer, state = '', message = '', groupsExpire }, index) => (
        <Notice key={index} title={`${TITLES[state] ?? 'Account at'} ${issuer ?? ''}`}>
          {`${sentence(message)}.${expiryNote(groupsExpire)}`}
        </Notice>
      ))}
    </>
  );
}
