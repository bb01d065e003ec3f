import { Button, Group, Modal, Stack } from '@mantine/core';
import { CircleDashed } from 'lucide-react';
import { useState } from 'react';
import { CLUSTERS, type Cluster } from '@/api/resources';
import { CodeBlock } from '@/components/CodeBlock';
import { Notice } from '@/components/states';
import { command } from '@/lib/format';
import { clusterState, connectedSince, joinCommand } from './cluster';
import { OneTimeToken, Step, Steps } from './steps';

/** The steps that enrol a cluster's agent. Pass the live cluster: the dialog says when the agent has connected. */
export function EnrolDialog({ cluster, onClose }: { cluster: Cluster; onClose: () => void }) {
  const { name } = cluster.metadata;
  const [before] = useState(cluster);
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
        <Steps>
          <Step title="Create an enrolment token" description={`Save it on the host as ${name}.token, with mode 0600.`}>
            <OneTimeToken
              label="enrolment token"
              action={{ verb: 'create', resource: CLUSTERS, name, subresource: 'enrolmenttoken' }}
              fileName={`${name}.token`}
              cli={command('hanse', 'agent', 'token', 'create', '--cluster', name)}
            />
          </Step>
          <Step
            title="Join from the host"
            description="The directory --kube-tools holds kube-apiserver, kube-controller-manager, kube-scheduler and kwok."
          >
            <CodeBlock label="join command" code={joinCommand(cluster, window.location.origin)} />
          </Step>
          <Step title="Start the agent" description="It dials out to the servers, and needs no inbound port.">
            <CodeBlock label="start command" code="systemctl enable --now hanse-agent" />
          </Step>
        </Steps>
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
