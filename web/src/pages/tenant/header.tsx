/** The parts of a page's header that tenant clusters and spaces share. */

import { Button, Group, Menu, Text } from '@mantine/core';
import { ArrowRightLeft, CircleArrowUp, FileDown, Plug } from 'lucide-react';
import { refresh } from '@/api/live';
import { CLUSTERS, TEMPLATES, toManifest, type Tenant } from '@/api/resources';
import { useCan, type Action } from '@/api/session';
import { ActionButton, ActionMenuItem, MoreMenu } from '@/components/actions';
import { Age } from '@/components/Age';
import { AppLink } from '@/components/AppLink';
import { Badge } from '@/components/Badge';
import { Owner } from '@/components/Owner';
import type { Fact } from '@/components/Page';
import { Notice } from '@/components/states';
import { download } from '@/lib/download';
import { useGo, useSearchParams } from '@/lib/navigation';
import { paths } from '@/lib/paths';
import { hostOf, isExternal, outdatedReason, projectOf } from '@/lib/tenant';
import { toYaml } from '@/lib/yaml';
import { DeleteMenuItem } from './actions';
import { ConnectDialog } from './ConnectDialog';
import { MoveDialog } from './MoveDialog';
import { SleepButton } from './SleepButton';
import { isSpace, moveBlocker, nounOf, tenantAction, terminatingReason } from './tenant';

/** Shown to those with whom the tenant cluster is shared outside its project. They may not watch it. */
export function NotLive({ tenant }: { tenant: Tenant }) {
  const action = (
    <Button variant="default" onClick={refresh}>
      Refresh
    </Button>
  );
  return (
    <Notice tone="neutral" action={action}>
      This page does not update by itself, because you may not watch the {nounOf(tenant)}s of this project.
    </Notice>
  );
}

/** Returns the common facts, with `own` after the template and `location` after the connected cluster. */
export function headerFacts(tenant: Tenant, own: Fact[], location: Fact): Fact[] {
  const { spec, metadata } = tenant;
  const project = projectOf(tenant);
  const cluster = hostOf(tenant);
  const host = cluster && (
    <LinkIfAllowed to={paths.cluster(cluster)} requires={{ verb: 'get', resource: CLUSTERS, name: cluster }}>
      {cluster}
    </LinkIfAllowed>
  );
  return [
    [
      'Project',
      <AppLink key="project" to={paths.project(project)}>
        {project}
      </AppLink>,
    ],
    ['Owner', <Owner key="owner" owner={spec?.owner} />],
    ['Template', <TemplateFact key="template" tenant={tenant} />],
    ...own,
    ['Connected cluster', host],
    location,
    ['Created', <Age key="created" time={metadata.creationTimestamp} relative />],
  ];
}

function LinkIfAllowed({ to, requires, children }: { to: string; requires: Action; children: string }) {
  return useCan(requires).allowed ? <AppLink to={to}>{children}</AppLink> : <span>{children}</span>;
}

function TemplateFact({ tenant }: { tenant: Tenant }) {
  const name = tenant.spec?.templateRef?.name;
  if (!name) {
    return (
      <Text c="dimmed" inherit>
        None
      </Text>
    );
  }

  const outdated = outdatedReason(tenant);
  return (
    <Group gap={6}>
      {isSpace(tenant) ? (
        <span>{name}</span>
      ) : (
        <LinkIfAllowed to={paths.template(name)} requires={{ verb: 'get', resource: TEMPLATES, name }}>
          {name}
        </LinkIfAllowed>
      )}
      {tenant.status?.appliedTemplate?.version}
      {outdated && (
        <Badge tone="warning" icon={CircleArrowUp} hint={outdated}>
          Outdated
        </Badge>
      )}
    </Group>
  );
}

export function HeaderActions({ tenant }: { tenant: Tenant }) {
  const go = useGo();
  const [search, setSearch] = useSearchParams();

  const { name } = tenant.metadata;
  const canMove = !isSpace(tenant) && !isExternal(tenant);

  return (
    <>
      {!isExternal(tenant) && <SleepButton tenant={tenant} />}
      <ActionButton
        icon={Plug}
        requires={tenantAction('use', tenant)}
        disabledReason={terminatingReason(tenant)}
        onClick={() => setSearch({ dialog: 'connect' }, { push: true })}
      >
        Connect
      </ActionButton>
      <MoreMenu label="More actions" bordered>
        {canMove && (
          <ActionMenuItem
            icon={ArrowRightLeft}
            requires={tenantAction('update', tenant)}
            disabledReason={moveBlocker(tenant)}
            onClick={() => setSearch({ dialog: 'move' }, { push: true })}
          >
            Move
          </ActionMenuItem>
        )}
        <ActionMenuItem icon={FileDown} onClick={() => download(`${name}.yaml`, toYaml(toManifest(tenant)))}>
          Download manifest
        </ActionMenuItem>
        <Menu.Divider />
        <DeleteMenuItem tenant={tenant} onDeleted={() => go(isSpace(tenant) ? '/spaces' : '/tenants')} />
      </MoreMenu>
      {canMove && search.dialog === 'move' && (
        <MoveDialog tenant={tenant} onClose={() => setSearch({ dialog: undefined })} />
      )}
      {search.dialog === 'connect' && (
        <ConnectDialog tenant={tenant} onClose={() => setSearch({ dialog: undefined })} />
      )}
    </>
  );
}
