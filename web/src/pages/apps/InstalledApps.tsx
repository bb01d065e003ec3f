import { Text } from '@mantine/core';
import { Package, Plus } from 'lucide-react';
import { useMemo } from 'react';
import { useList } from '@/api/live';
import { objectKey } from '@/api/resources';
import { ActionButton } from '@/components/actions';
import { Owner } from '@/components/Owner';
import { EmptyState } from '@/components/states';
import { DataTable, type Column } from '@/components/table/DataTable';
import { excerpt, sentence } from '@/lib/format';
import { isEqual } from '@/lib/json';
import { useSearchParams } from '@/lib/navigation';
import { projectOf } from '@/lib/tenant';
import { useCreationDenial } from '../projects/useCreationDenial';
import { InstanceMenuItems } from './actions';
import { InstallDrawer } from './InstallDrawer';
import {
  APP_INSTANCES,
  APPS,
  describeDestination,
  destinationOf,
  findApp,
  instancePath,
  phaseOf,
  type App,
  type AppInstance,
  type Destination,
} from './model';
import { InstalledVersion, InstanceStatus } from './parts';

function destinationText(instance: AppInstance): string | undefined {
  const destination = destinationOf(instance);
  return destination && describeDestination(destination);
}

function Details({ instance: { spec, status } }: { instance: AppInstance }) {
  const text = excerpt(sentence(status?.message ?? spec?.description ?? ''));
  return (
    <Text span inherit c="dimmed" title={text}>
      {text}
    </Text>
  );
}

function columnsWith(apps: App[], hasTarget: boolean): Column<AppInstance>[] {
  const place: Column<AppInstance>[] = [
    { id: 'project', header: 'Project', width: 104, facet: true, value: projectOf },
    { id: 'destination', header: 'Destination', facet: true, value: destinationText },
  ];
  const namespace: Column<AppInstance> = {
    id: 'namespace',
    header: 'Namespace',
    value: ({ status }) => status?.releaseNamespace,
  };

  return [
    { id: 'name', header: 'Name', value: ({ metadata }) => metadata.name },
    {
      id: 'status',
      header: 'Status',
      width: 116,
      facet: true,
      value: phaseOf,
      cell: (instance) => <InstanceStatus instance={instance} />,
    },
    {
      id: 'app',
      header: 'App',
      width: 236,
      facet: true,
      value: ({ spec }) => spec?.templateRef?.name,
      cell: (instance) => (
        <InstalledVersion instance={instance} app={findApp(apps, instance.spec?.templateRef?.name)} />
      ),
    },
    ...(hasTarget ? [namespace] : place),
    {
      id: 'owner',
      header: 'Owner',
      width: 100,
      wideOnly: true,
      value: ({ spec }) => spec?.owner?.user || spec?.owner?.team,
      cell: ({ spec }) => <Owner owner={spec?.owner} />,
    },
    { id: 'details', header: 'Details', wideOnly: true, cell: (instance) => <Details instance={instance} /> },
  ];
}

/** The live table of the installed apps that the user can see, everywhere or in one destination. */
export function InstalledApps({ target }: { target?: Destination }) {
  const [params, update] = useSearchParams();
  const list = useList(APP_INSTANCES);
  const apps = useList(APPS).items;
  const denial = useCreationDenial(APP_INSTANCES, target?.project);
  const columns = useMemo(() => columnsWith(apps, target !== undefined), [apps, target]);

  const items = target ? list.items.filter((instance) => isEqual(destinationOf(instance), target)) : list.items;
  const install = (
    <ActionButton
      icon={Plus}
      variant={target && 'default'}
      disabledReason={denial}
      onClick={() => update({ install: 'true' }, { push: true })}
    >
      Install app
    </ActionButton>
  );

  return (
    <>
      <DataTable
        label="Installed apps"
        list={{ ...list, items }}
        columns={columns}
        defaultSort="name"
        rowKey={objectKey}
        rowLink={(instance) => instancePath(instance)}
        rowMenu={(instance) => <InstanceMenuItems instance={instance} />}
        toolbar={install}
        empty={
          <EmptyState icon={Package} title="No installed apps">
            Choose Install app to deploy a Helm chart or manifests from the catalog.
          </EmptyState>
        }
      />
      {params.install && <InstallDrawer target={target} />}
    </>
  );
}
