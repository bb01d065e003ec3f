import { Group, NumberInput, Select, Text } from '@mantine/core';
import { useState } from 'react';
import { REGIONS } from '@/api/resources';
import { create } from '@/api/write';
import { command } from '@/lib/format';
import { useNames } from '../projects/PolicyFields';
import { CheckedDialog } from './CheckedDialog';
import { DRILLS } from './kinds';

/** Returns a name such as `drill-20260131-120000`, in UTC. */
function drillName(): string {
  return `drill-${new Date().toISOString().slice(0, 19).replaceAll(/[-:]/g, '').replace('T', '-')}`;
}

export function DrillDialog({ onStarted, onClose }: { onStarted: () => void; onClose: () => void }) {
  const regions = useNames(REGIONS);
  const [region, setRegion] = useState('');
  const [seconds, setSeconds] = useState<number | string>(60);

  const spec = { region, durationSeconds: Number(seconds) };
  return (
    <CheckedDialog
      title="Start a drill"
      action="Start drill"
      danger
      requires={{ verb: 'create', resource: DRILLS }}
      inputs={[spec]}
      incomplete={region && seconds !== '' ? undefined : 'Choose a region and a duration.'}
      accepted={`The quorum holds without ${region}.`}
      cli={command('hanse', 'drill', 'region-loss', '--region', region, '--for', `${seconds}s`)}
      run={(options) => create(DRILLS, { metadata: { name: drillName() }, spec }, options)}
      onDone={onStarted}
      onClose={onClose}
    >
      <Text>
        A drill cuts a region off from the others, and measures what clients see. Its tenant clusters really fail over,
        and may fail back later. The region rejoins by itself, even if you close this page.
      </Text>
      <Group grow align="start">
        <Select
          label="Region"
          description="The region to isolate."
          placeholder="Choose a region"
          data={regions}
          value={region || null}
          onChange={(value) => setRegion(value ?? '')}
        />
        <NumberInput
          label="Duration in seconds"
          description="From 10 to 3600."
          allowDecimal={false}
          allowNegative={false}
          hideControls
          value={seconds}
          onChange={setSeconds}
        />
      </Group>
    </CheckedDialog>
  );
}
