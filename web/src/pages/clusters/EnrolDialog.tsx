import { Button, Group, Modal, Stack } from '@mantine/core';
import { CircleDashed } from 'lucide-react';
import { useState } from 'react';
import { useList } from '@/api/live';
import { CLUSTERS, SERVERS, type Cluster } from '@/api/resources';
import { CodeBlock } from '@/components/CodeBlock';
import { Loading, Notice } from '@/components/states';
import { command } from '@/lib/format';
import { agentConfig, clusterState, connectedSince, tokenFile } from './cluster';
import { OneTimeToken, Step, Steps } from './steps';

/** The steps that enrol a cluster's agent. Pass the live cluster: the dialog says when the agent has connected. */
export function EnrolDialog({ cluster, onClose }: { cluster: Cluster; onClose: () => void }) {
  const { name } = cluster.metadata;
  const servers = useList(SERVERS);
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
          <Step title="Create an enrolment token" description={`Save it on the host as ${tokenFile(cluster)}.`}>
            <OneTimeToken
              label="enrolment token"
              action={{ verb: 'create', resource: CLUSTERS, name, subresource: 'enrolmenttoken' }}
              fileName={`${name}.token`}
              cli={command('hanse', 'agent', 'token', 'create', '--cluster', name)}
            />
          </Step>
          <Step
            title="Write agent.toml"
            description="Copy the installation's CA certificate to ca_file. The directory kube_tools holds kube-apiserver, kube-controller-manager, kube-scheduler and kwok."
          >
            {servers.loading ? (
              <Loading />
            ) : (
              <CodeBlock label="agent.toml" code={agentConfig(cluster, servers.items)} maxHeight={222} />
            )}
          </Step>
          <Step title="Start the agent" description="It dials out to the servers over UDP, and needs no inbound port.">
            <CodeBlock label="start command" code="hanse agent --config agent.toml" />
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
