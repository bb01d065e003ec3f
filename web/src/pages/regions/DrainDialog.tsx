import { Button, Group, Modal, Stack, Text } from '@mantine/core';
import { useMutation, useQuery } from '@tanstack/react-query';
import { CircleDashed, LogIn, LogOut } from 'lucide-react';
import { request } from '@/api/client';
import { objectPath, REGIONS, type Region } from '@/api/resources';
import { useCan, type Action } from '@/api/session';
import { patch } from '@/api/write';
import { ActionButton, ActionMenuItem } from '@/components/actions';
import { CodeBlock } from '@/components/CodeBlock';
import { Feed, FeedItem } from '@/components/Conditions';
import { confirm } from '@/components/ConfirmDialog';
import { Card, Facts, type Fact } from '@/components/Page';
import { ErrorNotice, Loading, Notice } from '@/components/states';
import { command, plural, sentence } from '@/lib/format';
import { useSearchParams } from '@/lib/navigation';
import { blockedFirst, describeMove, remaining, type DrainPlan } from './drain';

/** Milliseconds between reads of a plan, which cannot be watched: while a drain is in progress, and otherwise. */
const BUSY_INTERVAL_MS = 2000;
const IDLE_INTERVAL_MS = 10_000;
/** Most tenant clusters that the dialog lists. */
const MAX_LISTED = 50;

function regionAction(verb: string, { metadata }: Region, subresource?: string): Action {
  return { verb, resource: REGIONS, name: metadata.name, subresource };
}

function usePlan(region: Region, enabled = true) {
  const path = objectPath(REGIONS, region, 'drainplan');
  return useQuery({
    queryKey: [path],
    queryFn: () => request<DrainPlan>(path),
    enabled,
    staleTime: 0,
    gcTime: 0,
    refetchInterval: ({ state }) =>
      region.spec?.drain && state.data && remaining(state.data) ? BUSY_INTERVAL_MS : IDLE_INTERVAL_MS,
  });
}

function confirmUndrain(region: Region): void {
  const { name } = region.metadata;
  confirm({
    title: `Undrain ${name}?`,
    body: 'The region can lead and host tenant clusters again. By default, those that requested it return.',
    action: 'Undrain',
    cli: command('hanse', 'region', 'undrain', name),
    run: () => patch(REGIONS, region, { spec: { drain: null } }),
  });
}

/** The menu item that drains or undrains a region. */
export function DrainMenuItem({ region }: { region: Region }) {
  const [, update] = useSearchParams();
  const drained = region.spec?.drain;
  return (
    <ActionMenuItem
      icon={drained ? LogIn : LogOut}
      requires={regionAction('patch', region)}
      onClick={() => (drained ? confirmUndrain(region) : update({ drain: region.metadata.name }, { push: true }))}
    >
      {drained ? 'Undrain' : 'Drain'}
    </ActionMenuItem>
  );
}

/** The progress of a region's drain, for the top of the page. */
export function DrainNotice({ region }: { region: Region }) {
  const [, update] = useSearchParams();
  const mayRead = useCan(regionAction('get', region, 'drainplan')).allowed;
  const { data, error } = usePlan(region, mayRead);

  const { name } = region.metadata;
  const left = data && remaining(data);

  const actions = (
    <Group gap="xs">
      {left && (
        <Button variant="default" onClick={() => update({ drain: name }, { push: true })}>
          Show progress
        </Button>
      )}
      <ActionButton variant="default" requires={regionAction('patch', region)} onClick={() => confirmUndrain(region)}>
        Undrain
      </ActionButton>
    </Group>
  );

  let progress = 'Nothing new is placed there.';
  if (error) progress = sentence(error.message);
  else if (left) progress = `Remaining: ${left}.`;

  return (
    <Notice icon={LogOut} title={`Region ${name} is ${data && !left ? 'drained' : 'being drained'}`} action={actions}>
      {progress}
    </Notice>
  );
}

/** The plan of a drain: as a preview before the drain, and as its progress afterwards. */
export function DrainDialog({ region, onClose }: { region: Region; onClose: () => void }) {
  const { data: plan, error, isPending } = usePlan(region);
  const drain = useMutation({ mutationFn: () => patch(REGIONS, region, { spec: { drain: true } }) });

  const { name } = region.metadata;
  const started = region.spec?.drain;

  return (
    <Modal opened onClose={onClose} title={`Drain ${name}`} size={640}>
      <Stack>
        <Text>
          Raft leaders, coordinators and tenant clusters move to other regions, and nothing new is placed in {name}. Its
          servers keep voting and serving requests.
        </Text>
        {isPending && <Loading />}
        {plan && <Plan plan={plan} started={started} />}
        {!started && <CodeBlock label="CLI equivalent" code={command('hanse', 'region', 'drain', name)} />}
        <ErrorNotice error={drain.error ?? error} />
        <Group justify="end" gap="xs">
          <Button variant="default" onClick={onClose}>
            {started ? 'Done' : 'Cancel'}
          </Button>
          {!started && (
            <ActionButton
              color="red"
              requires={regionAction('patch', region)}
              disabledReason={plan ? Boolean(plan.refusal) && 'The drain would be refused.' : 'The plan is not known.'}
              loading={drain.isPending}
              onClick={() => drain.mutate()}
            >
              Drain region
            </ActionButton>
          )}
        </Group>
      </Stack>
    </Modal>
  );
}

function Plan({ plan, started }: { plan: DrainPlan; started?: boolean }) {
  const left = remaining(plan);
  const moves = blockedFirst(plan);
  const more = moves.length - MAX_LISTED;
  const facts: Fact[] = [
    ['Raft leaders', sentence(plan.leaders?.join(', ') ?? '')],
    ['Coordinator leases', plan.leases?.join(', ')],
  ];

  return (
    <>
      {!started && plan.refusal && (
        <Notice tone="danger" title="The drain would be refused">
          {sentence(plan.refusal)}
        </Notice>
      )}
      <div role="status">
        {!started && (left ? `To move: ${left}.` : 'Nothing has to move.')}
        {started && left && <Notice icon={CircleDashed}>Draining. Remaining: {left}.</Notice>}
        {started && !left && <Notice tone="success">The drain is complete.</Notice>}
      </div>
      {left && <Facts facts={facts} />}
      {moves.length > 0 && (
        <Card
          title="Tenant clusters"
          description={more > 0 && `${plural(more, 'more is', 'more are')} not shown`}
          flush
        >
          <Feed>
            {moves.slice(0, MAX_LISTED).map((move) => (
              <FeedItem
                key={`${move.project}/${move.name}`}
                icon={LogOut}
                tone={move.blocked ? 'danger' : 'neutral'}
                title={`${move.project}/${move.name}`}
                note={describeMove(move)}
              >
                {move.blocked && sentence(move.blocked)}
              </FeedItem>
            ))}
          </Feed>
        </Card>
      )}
    </>
  );
}
