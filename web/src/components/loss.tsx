import { Stack, Text } from '@mantine/core';
import { ApiError, type Refusal } from '@/api/client';
import classes from './components.module.css';
import { ConfirmDialog } from './ConfirmDialog';
import { openDialog } from './dialogHost';
import { Prose } from './Prose';
import { Notice } from './states';

/** Lists what an operation would lose. */
export function LossNotice({ losses = [], title = 'This can lose' }: { losses?: string[]; title?: string }) {
  if (losses.length === 0) return null;
  return (
    <Notice tone="warning" title={title}>
      <ul className={classes.losses}>
        {losses.map((loss) => (
          <li key={loss}>
            <Prose text={loss} />
          </li>
        ))}
      </ul>
    </Notice>
  );
}

/** Returns what a dry run would lose, or null if it loses nothing. Other failures are thrown. */
export function refusalOf(dryRun: Promise<unknown>): Promise<Refusal | null> {
  return dryRun.then(
    () => null,
    (error) => ApiError.from(error).refusal ?? Promise.reject(error),
  );
}

/** Matches the losses of an upgrade that removes APIs, as `RemovedApis::lines` in the server words them. */
const REMOVED_API = /^(the API|APIs that) /;

/** Returns the texts of the dialog that confirms a loss. */
function question({ name, losses }: Refusal) {
  if (!losses.every((loss) => REMOVED_API.test(loss))) {
    return {
      title: `Accept the loss in ${name}?`,
      body: <LossNotice losses={losses} />,
      action: 'Accept and continue',
    };
  }
  return {
    title: `Upgrade ${name} although it removes APIs in use?`,
    body: (
      <Stack>
        <LossNotice losses={losses} title="Clients can no longer use" />
        <Text inherit>Move those clients to a newer version of the API first, or their requests will fail.</Text>
      </Stack>
    ),
    action: 'Upgrade anyway',
  };
}

/** Shows a loss, and fails unless the user accepts it. */
export function confirmLoss(refusal: Refusal): Promise<void> {
  return new Promise((resolve, reject) => {
    openDialog((close) => (
      <ConfirmDialog
        {...question(refusal)}
        danger
        typeToConfirm={refusal.name}
        run={async () => resolve()}
        close={() => {
          close();
          reject(new Error('You did not accept the loss, so nothing has changed.'));
        }}
      />
    ));
  });
}
