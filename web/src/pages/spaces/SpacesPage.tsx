import { Plus } from 'lucide-react';
import { SPACES } from '@/api/resources';
import { ActionButton } from '@/components/actions';
import { Page } from '@/components/Page';
import { useSearchParams } from '@/lib/navigation';
import { ProjectDrawer } from '../projects/ProjectDrawer';
import { useCreationDenial } from '../projects/useCreationDenial';
import { CreateSpace } from './CreateSpace';
import { SpaceTable } from './SpaceTable';

export default function SpacesPage() {
  const [params, update] = useSearchParams();
  const denial = useCreationDenial(SPACES);
  const close = () => update({ create: undefined });
  const create = (
    <ActionButton icon={Plus} disabledReason={denial} onClick={() => update({ create: 'true' }, { push: true })}>
      Create space
    </ActionButton>
  );
  return (
    <Page title="Spaces" description="Managed namespaces in connected Kubernetes clusters." actions={create}>
      <SpaceTable />
      {params.create && (
        <ProjectDrawer title="Create a space" resource={SPACES} initial={params.project} onClose={close}>
          {(project) => <CreateSpace project={project} onCancel={close} />}
        </ProjectDrawer>
      )}
    </Page>
  );
}
