import { Autocomplete, Button, Group, Modal } from '@mantine/core';
import { useState } from 'react';
import { REGIONS } from '@/api/resources';
import { CodeBlock } from '@/components/CodeBlock';
import { command } from '@/lib/format';
import { OneTimeToken, Step, Steps } from '../clusters/steps';
import type { RegionsSummary } from './health';

const DNS_LABEL = /^[a-z0-9]([a-z0-9-]{0,61}[a-z0-9])?$/;

function joinCommand({ servers }: RegionsSummary, region: string): string {
  const url = servers.find(({ state }) => state !== 'Offline')?.server.spec?.gateway ?? 'URL';
  const names = Array.from({ length: servers.length + 1 }, (_, index) => `${region}-${index + 1}`);
  const name = names.find((candidate) => !servers.some((server) => server.name === candidate));
  return [
    command('hanse', 'server', 'join', url, '--token-file', `${region}.token`),
    command('--name', name, '--address', 'HOST', '--install'),
  ].join(' \\\n  ');
}

/** The steps that add a server to a new or an existing region. */
export function AddServerDialog({ summary, onClose }: { summary: RegionsSummary; onClose: () => void }) {
  const [typed, setTyped] = useState('');
  const valid = DNS_LABEL.test(typed);
  const region = valid ? typed : 'REGION';

  return (
    <Modal opened onClose={onClose} title="Add a server" size={680} closeOnClickOutside={false}>
      <Steps>
        <Step title="Choose its region">
          <Autocomplete
            aria-label="Region"
            placeholder="An existing region, or the name of a new one"
            data={summary.regions.map(({ name }) => name)}
            value={typed}
            onChange={setTyped}
            error={typed && !valid && 'Use up to 63 lower-case letters, digits and inner hyphens.'}
          />
        </Step>
        <Step title="Create a join token" description="It is valid for one server and one hour.">
          <OneTimeToken
            key={region}
            label="join token"
            action={{ verb: 'create', resource: REGIONS, name: valid ? region : undefined, subresource: 'jointoken' }}
            disabledReason={!valid && 'Choose a region first.'}
            fileName={`${region}.token`}
            cli={command('hanse', 'server', 'token', 'create', '--region', region)}
          />
        </Step>
        <Step
          title="Join from the new machine"
          description="Securely copy the token there: it gives full control of the installation. Run this as root, with the address of the new machine for HOST. It also hosts tenant clusters, unless you add --no-host."
        >
          <CodeBlock label="join command" code={joinCommand(summary, region)} />
        </Step>
      </Steps>
      <Group justify="end" mt="md">
        <Button variant="default" onClick={onClose}>
          Done
        </Button>
      </Group>
    </Modal>
  );
}
