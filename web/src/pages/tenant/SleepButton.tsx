import { Button, Checkbox, Group, Modal, Radio, Select, Stack, Text } from '@mantine/core';
import { useMutation, useQuery } from '@tanstack/react-query';
import { Moon, Sun } from 'lucide-react';
import { useState, type FormEvent } from 'react';
import { send } from '@/api/client';
import { refresh } from '@/api/live';
import { spaceApi, tenantApi, type Tenant } from '@/api/resources';
import { useCan } from '@/api/session';
import { ActionButton } from '@/components/actions';
import { CodeBlock } from '@/components/CodeBlock';
import { openDialog } from '@/components/dialogHost';
import { LossNotice, refusalOf } from '@/components/loss';
import { ErrorNotice } from '@/components/states';
import { projectOf, runtimeOf } from '@/lib/tenant';
import { sleepTenant, wakeTenant } from './actions';
import { durationFlag, exactDuration, SPACE_SLEEP_EFFECT } from './sleep';
import { isSpace, tenantAction, tenantCommand, terminatingReason } from './tenant';

const DURATIONS = [1, 2, 8, 24, 72].map((hours) => ({
  value: String(hours * 3600),
  label: exactDuration(hours * 3600),
}));

/** Wakes a tenant cluster with a request, which everyone who may use it can do. */
async function wakeByRequest(tenant: Tenant): Promise<void> {
  const api = (isSpace(tenant) ? spaceApi : tenantApi)(projectOf(tenant), tenant.metadata.name);
  await send(`${api}/api`, { headers: { 'X-Hanse-No-Activity': 'false' } }).finally(refresh);
}

/** The button that wakes a sleeping tenant cluster or space, or puts any other to sleep. */
export function SleepButton({ tenant }: { tenant: Tenant }) {
  const requires = tenantAction('patch', tenant);
  const byRequest = !useCan(requires).allowed && tenant.status?.canUse;
  const shared = { variant: 'default', disabledReason: terminatingReason(tenant) };

  if (tenant.status?.sleep?.sleepingSince) {
    const wake = () => (byRequest ? wakeByRequest(tenant) : wakeTenant(tenant));
    return (
      <ActionButton {...shared} icon={Sun} requires={byRequest ? undefined : requires} onClick={wake}>
        Wake up
      </ActionButton>
    );
  }

  const open = () => openDialog((close) => <SleepDialog tenant={tenant} close={close} />);
  return (
    <ActionButton {...shared} icon={Moon} requires={requires} onClick={open}>
      Sleep
    </ActionButton>
  );
}

function sleepEffect(tenant: Tenant): string {
  if (isSpace(tenant)) return SPACE_SLEEP_EFFECT;
  if (runtimeOf(tenant) === 'helm') return 'The control plane and all pods stop. Objects and volumes are kept.';
  return 'The control plane stops, and its objects are kept. Any machines of its node pools are released.';
}

function useSleepRefusal(tenant: Tenant) {
  return useQuery({
    queryKey: ['sleep-loss', tenant.metadata.uid],
    queryFn: () => refusalOf(sleepTenant(tenant, undefined, { dryRun: true })),
    gcTime: 0,
  });
}

function SleepDialog({ tenant, close }: { tenant: Tenant; close: () => void }) {
  const [until, setUntil] = useState('request');
  const [duration, setDuration] = useState('7200');
  const { data: refusal } = useSleepRefusal(tenant);
  const [accepted, setAccepted] = useState<string>();

  // Zero means until it is woken, and no value means until the next request.
  let seconds: number | undefined;
  if (until === 'time') seconds = Number(duration);
  else if (until === 'woken') seconds = 0;
  const flags = seconds ? ['--for', durationFlag(seconds)] : [seconds === 0 && '--until-woken'];
  const isAccepted = !refusal || accepted === refusal.code;

  const mutation = useMutation({
    mutationFn: () => sleepTenant(tenant, seconds, { confirmLoss: accepted }),
    onSuccess: close,
  });

  const submit = (event: FormEvent) => {
    event.preventDefault();
    if (!mutation.isPending && isAccepted) mutation.mutate();
  };

  return (
    <Modal opened onClose={close} title={`Put ${tenant.metadata.name} to sleep?`} size={500}>
      <form onSubmit={submit}>
        <Stack>
          <Text>{sleepEffect(tenant)} Open watches and terminals are disconnected.</Text>
          <Radio.Group aria-label="Length of the sleep" value={until} onChange={setUntil}>
            <Stack gap="xs">
              <Radio value="request" label="Until the next request" description="Any kubectl command wakes it." />
              {!isSpace(tenant) && (
                <Radio value="time" label="For a set time" description="Requests are rejected until then." />
              )}
              {until === 'time' && (
                <Select
                  aria-label="Time"
                  ml={32}
                  w={140}
                  data={DURATIONS}
                  value={duration}
                  onChange={(next) => setDuration(next!)}
                />
              )}
              <Radio value="woken" label="Until someone wakes it" description="All requests are rejected." />
            </Stack>
          </Radio.Group>
          <LossNotice losses={refusal?.losses} />
          {refusal && (
            <Checkbox
              label="Accept this loss"
              checked={isAccepted}
              onChange={() => setAccepted(isAccepted ? undefined : refusal.code)}
            />
          )}
          <CodeBlock label="CLI equivalent" code={tenantCommand('sleep', tenant, ...flags)} />
          <ErrorNotice error={mutation.error} />
          <Group justify="end" gap="xs">
            <Button variant="default" onClick={close}>
              Cancel
            </Button>
            <Button
              type="submit"
              color={refusal ? 'red' : undefined}
              disabled={!isAccepted}
              loading={mutation.isPending}
              data-autofocus
            >
              Sleep
            </Button>
          </Group>
        </Stack>
      </form>
    </Modal>
  );
}
