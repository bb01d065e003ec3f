import { User, Users } from 'lucide-react';
import type { OwnerRef } from '@/api/resources';
import { None } from './Age';
import classes from './components.module.css';

/** The user or team that owns an object. */
export function Owner({ owner }: { owner?: OwnerRef | null }) {
  if (!owner?.user && !owner?.team) return <None />;
  const [Icon, kind] = owner.user ? [User, 'User'] : [Users, 'Team'];
  return (
    <span className={classes.owner}>
      <Icon size={13} role="img" aria-label={kind} />
      {owner.user || owner.team}
    </span>
  );
}
