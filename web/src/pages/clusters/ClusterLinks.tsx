import { Group } from '@mantine/core';
import { AppLink } from '@/components/AppLink';
import { paths } from '@/lib/paths';

const MAX_LINKS = 20;

/** Links to connected clusters. */
export function ClusterLinks({ names }: { names: string[] }) {
  return (
    <Group gap="0 12px">
      {names.slice(0, MAX_LINKS).map((name) => (
        <AppLink key={name} to={paths.cluster(name)}>
          {name}
        </AppLink>
      ))}
      {names.length > MAX_LINKS && `and ${names.length - MAX_LINKS} more`}
    </Group>
  );
}
