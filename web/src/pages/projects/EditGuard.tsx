import { Fieldset, Stack } from '@mantine/core';
import { Lock } from 'lucide-react';
import type { ReactNode } from 'react';
import { useCan, type Action } from '@/api/session';
import { Notice } from '@/components/states';

/** Disables the fields inside it, with the reason, if the user could not save them. */
export function EditGuard({ requires, children }: { requires: Action; children: ReactNode }) {
  const { allowed, reason } = useCan(requires);
  return (
    <>
      {reason && (
        <Notice tone="neutral" icon={Lock}>
          {reason}
        </Notice>
      )}
      <Fieldset variant="unstyled" disabled={!allowed} miw={0} m={0}>
        <Stack gap="sm">{children}</Stack>
      </Fieldset>
    </>
  );
}
