import { Button, Group, Modal, SegmentedControl, Stack } from '@mantine/core';
import { CircleDashed } from 'lucide-react';
import { useState } from 'react';
import { CLUSTERS, type Cluster } from '@/api/resources';
import { CodeBlock } from '@/components/CodeBlock';
import { Notice } from '@/components/states';
import { command, sentence } from '@/lib/format';
import { useSearchParams } from '@/lib/navigation';
import { LoginCommand } from '../tenant/ConnectDialog';
import { clusterState, connectCommand, connectedSince, enrolmentProblem, helmCommand, joinCommand } from './cluster';
import { OneTimeToken, Step, Steps } from './steps';

const METHODS = [
  { value: 'cli', label: 'Kubernetes, with the CLI' },
  { value: 'helm', label: 'Kubernetes, with Helm' },
  { value: 'machine', label: 'Machine' },
];

/** The steps that enrol a cluster's agent. Pass the live cluster: the dialog says when the agent has connected. */
export function EnrolDialog({ cluster, onClose }: { cluster: Cluster; onClose: () => void }) {
  const { name } = cluster.metadata;
  const [before] = useState(cluster);
  const [params, update] = useSearchParams();

  const usual = before.status?.runtime === 'process' ? 'machine' : 'cli';
  const method = METHODS.find(({ value }) => value === params.enrol)?.value ?? usual;
  const problem = enrolmentProblem(cluster);
  const since = connectedSince(cluster);
  const hasConnected = since !== undefined && since !== connectedSince(before);

  return (
    <Modal
      opened
      onClose={onClose}
      title={`Enrol the agent of ${name}`}
      size={720}
      yOffset={20}
      closeOnClickOutside={false}
    >
      <Stack>
        {['Connected', 'Offline'].includes(clusterState(before)) && (
          <Notice tone="warning">This cluster already has an agent. Enrolling a new agent replaces it.</Notice>
        )}
        <SegmentedControl
          aria-label="Method"
          w="fit-content"
          data={METHODS}
          value={method}
          onChange={(enrol) => update({ enrol })}
        />
        {method === 'cli' ? (
          <CliSteps cluster={cluster} />
        ) : (
          <TokenSteps cluster={cluster} withHelm={method === 'helm'} />
        )}
        {problem && (
          <Notice tone="danger" title="The agent could not enrol">
            {sentence(problem)}
          </Notice>
        )}
        <Group justify="end" wrap="nowrap">
          <div role="status" style={{ flex: 1 }}>
            {hasConnected && <Notice tone="success">The agent is connected.</Notice>}
            {!cluster.status?.online && (
              <Notice tone="neutral" icon={CircleDashed}>
                Waiting for the agent to connect.
              </Notice>
            )}
          </div>
          <Button variant="default" onClick={onClose}>
            Done
          </Button>
        </Group>
      </Stack>
    </Modal>
  );
}

function CliSteps({ cluster }: { cluster: Cluster }) {
  return (
    <Steps>
      <Step title="Log in" description="Skip this if the CLI is logged in.">
        <LoginCommand />
      </Step>
      <Step
        title="Install the agent"
        description="Replace CONTEXT with the cluster's context in your kubeconfig. You need helm, and the cluster needs a default storage class."
      >
        <CodeBlock label="connect command" code={connectCommand(cluster)} />
      </Step>
    </Steps>
  );
}

function TokenSteps({ cluster, withHelm }: { cluster: Cluster; withHelm: boolean }) {
  const { name } = cluster.metadata;
  return (
    <Steps>
      <Step title="Create an enrolment token" description={`Save it as ${name}.token, with mode 0600.`}>
        <OneTimeToken
          label="enrolment token"
          action={{ verb: 'create', resource: CLUSTERS, name, subresource: 'enrolmenttoken' }}
          fileName={`${name}.token`}
          cli={command('hanse', 'agent', 'token', 'create', '--cluster', name)}
        />
      </Step>
      {withHelm ? (
        <Step
          title="Install the chart"
          description="Replace VERSION with the version of the servers, and IMAGE with the repository of their image."
        >
          <CodeBlock label="helm command" code={helmCommand(cluster, window.location.origin)} />
        </Step>
      ) : (
        <Step
          title="Join from the host"
          description="Run this as root. The agent dials out to the servers, and needs no inbound port."
        >
          <CodeBlock label="join command" code={joinCommand(cluster, window.location.origin)} />
        </Step>
      )}
    </Steps>
  );
}
