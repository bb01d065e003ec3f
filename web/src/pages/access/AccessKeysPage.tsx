import { SegmentedControl } from '@mantine/core';
import { ACCESS_KEYS, OWNED_ACCESS_KEYS } from '@/api/resources';
import { useCan } from '@/api/session';
import { Page } from '@/components/Page';
import { useSearchParams } from '@/lib/navigation';
import { KeyTable } from './keys/KeyTable';
import { CreateButton } from './parts';

const VIEWS = [
  { value: 'keys', label: 'Keys' },
  { value: 'sessions', label: 'Sessions' },
];

export default function AccessKeysPage() {
  const [params, update] = useSearchParams();
  const sessions = params.view === 'sessions';
  const whose = useCan({ verb: 'list', resource: ACCESS_KEYS }).allowed ? 'all users and teams' : 'you and your teams';
  const views = (
    <SegmentedControl
      size="xs"
      aria-label="Show"
      data={VIEWS}
      value={sessions ? 'sessions' : 'keys'}
      onChange={(view) => update({ view: view === 'sessions' ? view : undefined })}
    />
  );
  return (
    <Page
      title="Access keys"
      description={`Credentials and sessions of ${whose}.`}
      actions={<CreateButton resource={OWNED_ACCESS_KEYS}>Create access key</CreateButton>}
    >
      <KeyTable sessions={sessions} toolbar={views} />
    </Page>
  );
}
