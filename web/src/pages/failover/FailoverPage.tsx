import { FlaskConical } from 'lucide-react';
import { lazy } from 'react';
import { ActionButton } from '@/components/actions';
import { Page, PageTabs, type Tab } from '@/components/Page';
import { useGo, useSearchParams } from '@/lib/navigation';
import { DrillDialog } from './DrillDialog';
import { DRILLS } from './kinds';
import { TimelineTab } from './TimelineTab';

const PoliciesTab = lazy(async () => ({ default: (await import('./PoliciesTab')).PoliciesTab }));

const TABS: Tab[] = [
  { id: 'timeline', label: 'Timeline', content: <TimelineTab /> },
  { id: 'policies', label: 'Placement policies', content: <PoliciesTab /> },
];

export default function FailoverPage() {
  const go = useGo();
  const [params, update] = useSearchParams();

  const start = (
    <ActionButton
      variant="default"
      icon={FlaskConical}
      requires={{ verb: 'create', resource: DRILLS }}
      onClick={() => update({ dialog: 'drill' }, { push: true })}
    >
      Start a drill
    </ActionButton>
  );

  return (
    <Page
      title="Failover"
      description="When tenant clusters changed their host, and where they may run."
      actions={start}
    >
      <PageTabs base="/failover" tabs={TABS} />
      {params.dialog === 'drill' && (
        <DrillDialog
          onStarted={() => go('/failover', { replace: true })}
          onClose={() => update({ dialog: undefined })}
        />
      )}
    </Page>
  );
}
