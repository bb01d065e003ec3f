import { Select, Stack } from '@mantine/core';
import { objectPath, TENANTS, type Tenant } from '@/api/resources';
import { CodeBlock } from '@/components/CodeBlock';
import { command } from '@/lib/format';
import { useSearchParams } from '@/lib/navigation';
import { projectOf, runtimeOf } from '@/lib/tenant';
import { tenantAction } from '../tenant/tenant';
import { AwakeTenant } from './AwakeTenant';
import { LogViewer, useLogOptions } from './logs/LogViewer';

const COMPONENTS = [
  { value: 'kube-apiserver', label: 'API server' },
  { value: 'kube-controller-manager', label: 'Controller manager' },
  { value: 'kube-scheduler', label: 'Scheduler' },
  { value: 'kwok', label: 'Simulated nodes' },
  { value: 'audit', label: 'Audit log' },
];

/** The logs of a tenant cluster's control plane. */
export function ControlPlaneLogsTab({ tenant }: { tenant: Tenant }) {
  const [params, update] = useSearchParams();
  const { tail, follow } = useLogOptions();

  const chosen = COMPONENTS.find(({ value }) => value === params.component)?.value ?? 'kube-apiserver';
  // All components of a vCluster write to one log.
  const component = runtimeOf(tenant) === 'helm' ? undefined : chosen;

  const { name } = tenant.metadata;
  const flags = ['--project', projectOf(tenant)];
  if (component) flags.push('--component', component);
  flags.push('--tail', tail);
  if (follow) flags.push('--follow');
  const requires = { ...tenantAction('get', tenant), subresource: 'log' };

  return (
    <AwakeTenant tenant={tenant} subject="logs" requires={requires} beforeReady>
      <Stack gap="xs">
        <LogViewer
          label="Control plane log"
          path={objectPath(TENANTS, tenant, 'log')}
          query={{ container: component }}
          fileName={`${name}-${component ?? 'control-plane'}.log`}
          height="max(380px, 100dvh - 290px)"
        >
          {component && (
            <Select
              aria-label="Component"
              w={175}
              data={COMPONENTS}
              value={component}
              onChange={(value) => update({ component: value ?? undefined })}
            />
          )}
        </LogViewer>
        <CodeBlock label="CLI equivalent" code={command('hanse', 'logs', name, ...flags)} />
      </Stack>
    </AwakeTenant>
  );
}
