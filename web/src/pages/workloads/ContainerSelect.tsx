import { Select } from '@mantine/core';
import { Box } from 'lucide-react';
import { useSearchParams } from '@/lib/navigation';
import { chooseContainer, containers, type Container } from './summary';

/** Returns the container that the URL names, or else the pod's default. */
export function useContainer(pod: unknown): Container | undefined {
  const [params] = useSearchParams();
  return chooseContainer(pod, params.container ?? '');
}

/** A choice among the containers of a pod. With `locked`, it shows that container and cannot be changed. */
export function ContainerSelect({ pod, locked }: { pod: unknown; locked?: string }) {
  const [, update] = useSearchParams();
  const chosen = useContainer(pod);
  return (
    <Select
      aria-label="Container"
      w={170}
      leftSection={<Box size={14} />}
      readOnly={locked !== undefined}
      data={containers(pod).map(({ name, init }) => ({ value: name, label: init ? `${name} (init)` : name }))}
      value={locked ?? chosen?.name ?? null}
      onChange={(value) => update({ container: value ?? '', previous: '' })}
    />
  );
}
