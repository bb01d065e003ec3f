import type { Page } from '@playwright/test';
import { signedInUser, test, UI_HEADER } from './accounts';
import { hostilePage, leaveCanary, planAttacks, removeForgedTeams, TENANT, type Plan } from './attacks';
import { expect, hanse, LOFT, uniqueName } from './fixtures';

/** A page behind the Service proxy, on the gateway's own origin. */
const APP = `${TENANT}/api/v1/namespaces/default/services/web:80/proxy/`;

/**
 * Opens the hostile page at the tenant's URL, as if the browser had got past the 401. Simulated pods serve nothing, so
 * the status, type and body are ours. The other headers are the gateway's, with `weaken` applied to the policy.
 */
async function openHostilePage(page: Page, plan: Plan, weaken = (policy: string) => policy): Promise<void> {
  const { 'content-length': _, ...headers } = (await page.request.get(APP, { headers: UI_HEADER })).headers();
  headers['content-security-policy'] = weaken(headers['content-security-policy'] ?? '');
  await page.route(`**${APP}`, (route) =>
    route.fulfill({ headers, contentType: 'text/html', body: hostilePage(plan) }),
  );
  // Chromium takes a page that Playwright supplies for a public one, and would itself keep it from loopback addresses.
  await page.context().grantPermissions(['local-network-access']);
  await leaveCanary(page);
  await page.goto(APP);
}

test.describe('a page of a tenant', () => {
  let plan: Plan;
  test.beforeEach(async ({ page, baseURL, account }) => {
    plan = await planAttacks(page.request, baseURL!, account.accessKey);
  });

  test('is not served to a visitor who follows a link', async ({ page }) => {
    // The same session reaches the tenant in a request of the UI.
    expect(await (await page.request.get(APP, { headers: UI_HEADER })).text()).toContain('are simulated');
    await page.goto('/ui/profile');
    const [response] = await Promise.all([
      page.waitForResponse(`**${APP}`),
      page.evaluate((url) => location.assign(url), APP),
    ]);
    expect(await response.request().allHeaders()).toMatchObject({ cookie: expect.stringContaining('hanse-session') });
    expect(response.status()).toBe(401);
  });

  test('runs no script, and has no origin', async ({ page }) => {
    await openHostilePage(page, plan);
    await expect(page.getByRole('status')).toHaveText('No script ran');
    expect(await page.evaluate(() => origin)).toBe('null');
  });

  test('cannot act with the session even if its scripts run', async ({ page, api }) => {
    const visitor = await signedInUser(page);
    await openHostilePage(page, plan, (policy) => policy.replace('sandbox', 'sandbox allow-scripts allow-forms'));
    await expect.soft(page.getByRole('status')).toHaveText('Succeeded: nothing');
    expect(await removeForgedTeams(api, plan)).toEqual([]);
    expect(await signedInUser(page)).toBe(visitor);
  });

  test('would succeed without the sandbox, which shows that the attacks are real', async ({ page, api, account }) => {
    await openHostilePage(page, plan, () => '');
    await expect.soft(page.getByRole('status')).toHaveText('Succeeded: storage read write exec link signOut signIn');
    expect(await removeForgedTeams(api, plan)).toEqual(['write']);
    expect(await signedInUser(page)).toBe(account.name);
  });
});

/** Returns markup that would create an element if it were parsed. It has no slash, so it is valid in more fields. */
const markup = (label: string) => `<img src=x data-injected=${label}>`;
const texts = (kind: string) => ({ displayName: markup(`${kind}-name`), description: markup(`${kind}-description`) });

/** Opens a path below /ui, and checks that it shows the markup with these labels as text. */
async function expectText(page: Page, path: string, labels: string[], role: 'main' | 'dialog' = 'main'): Promise<void> {
  await page.goto(`/ui${path}`);
  for (const label of labels) await expect(page.getByRole(role), path).toContainText(markup(label));
  await expect(page.locator('[data-injected]'), path).toHaveCount(0);
}

test('display names and descriptions that contain HTML are shown as text', async ({ page, api, account }) => {
  const { name } = account;
  const create = (plural: string, spec: object) => api('POST', `${LOFT}/${plural}`, { metadata: { name }, spec });
  const parameters = [{ variable: 'a', label: markup('parameter-name'), description: markup('parameter-description') }];
  const member = { kind: 'User', group: 'storage.loft.sh', name, clusterRole: 'loft-management-project-admin' };
  const allowedTemplates = [{ kind: 'VirtualClusterTemplate', group: 'storage.loft.sh', name }];
  await api('PATCH', `${LOFT}/users/${name}`, { spec: texts('user') });
  try {
    await create('teams', { ...texts('team'), users: [name] });
    await create('virtualclustertemplates', { ...texts('template'), parameters, template: {} });
    await create('projects', {
      ...texts('project'),
      members: [member],
      allowedTemplates,
      allowedClusters: [{ name: '*' }],
    });
    // No host is in this region, so the tenant cluster starts no process.
    await create(`namespaces/p-${name}/virtualclusterinstances`, {
      ...texts('tenant'),
      region: 'nowhere',
      template: {},
    });

    await expectText(page, `/access/users?q=${name}`, ['user-name']);
    await expectText(page, `/access/users/${name}`, ['user-name', 'user-description']);
    await expectText(page, `/access/teams/${name}`, ['team-name', 'team-description', 'user-name']);
    await expectText(page, `/projects?q=${name}`, ['project-description']);
    await expectText(page, `/projects/${name}`, ['project-description']);
    await expectText(page, `/templates?q=${name}`, ['template-description']);
    await expectText(page, `/templates/${name}`, ['template-description']);
    await expectText(page, `/tenants/${name}/${name}`, ['tenant-name', 'tenant-description']);
    const wizard = `/tenants/new?project=${name}`;
    await expectText(page, wizard, ['template-name', 'template-description']);
    await expectText(page, `${wizard}&template=${name}&step=parameters`, ['parameter-name', 'parameter-description']);
  } finally {
    for (const plural of ['projects', 'virtualclustertemplates', 'teams']) {
      await expect.soft(api('DELETE', `${LOFT}/${plural}/${name}`)).resolves.toBeDefined();
    }
  }
});

test('HTML in node providers, profiles and claims is shown as text', async ({ page, api }) => {
  const name = uniqueName('hostile');
  const claims = 'namespaces/p-default/nodeclaims';
  const create = (plural: string, spec: object) => api('POST', `${LOFT}/${plural}`, { metadata: { name }, spec });
  const nodeTypes = [{ name: 'small', displayName: markup('type-name'), resources: { cpu: '1', memory: '1Gi' } }];
  try {
    await create('nodeproviders', { displayName: markup('provider-name'), simulated: { nodeTypes } });
    await hanse('project', 'update', 'default', '--allow-node-types', `${name}.*`);
    await create('nodeprofiles', texts('profile'));
    // No type is this large, so the claim gets no machine.
    await create(claims, { displayName: markup('claim-name'), providerRef: name, desiredCapacity: { cpu: '2' } });

    await expectText(page, `/nodes/providers?q=${name}`, ['provider-name']);
    await expectText(page, `/nodes/providers/${name}`, ['provider-name', 'type-name']);
    await expectText(page, `/nodes/profiles?q=${name}`, ['profile-name', 'profile-description']);
    await expectText(page, '/projects/default/allowed', ['profile-description']);
    await expectText(page, `/nodes?claim=default/${name}`, ['claim-name'], 'dialog');
  } finally {
    await expect.soft(api('DELETE', `${LOFT}/${claims}/${name}`)).resolves.toBeDefined();
    // A provider cannot be deleted until its claims are gone.
    for (const plural of ['nodeproviders', 'nodeprofiles']) {
      await expect(() => api('DELETE', `${LOFT}/${plural}/${name}`)).toPass({ timeout: 90_000 });
    }
  }
});

test('HTML that a tenant gets into the log of its control plane is shown as text', async ({ page }) => {
  const name = uniqueName('hostile');
  const autoscalers = `${TENANT}/apis/autoscaling/v2/namespaces/default/horizontalpodautoscalers`;
  // The controller manager logs the target that it cannot find.
  const spec = { maxReplicas: 1, scaleTargetRef: { apiVersion: 'apps/v1', kind: 'Deployment', name: markup(name) } };
  await expect(
    await page.request.post(autoscalers, { data: { metadata: { name }, spec }, headers: UI_HEADER }),
  ).toBeOK();
  try {
    await expectText(page, `/tenants/default/demo/logs?component=kube-controller-manager&find=${name}`, [name]);
  } finally {
    await page.request.delete(`${autoscalers}/${name}`, { headers: UI_HEADER });
  }
});
