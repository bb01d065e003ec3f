import { expectAccessible } from './axe';
import { expect, LOFT, test, uniqueName } from './fixtures';

// The installation has no Kubernetes cluster, so the plan is given. `cargo xtask e2e vcluster` tests real ones.
const PLAN = {
  namespace: 'team-a',
  release: '',
  adoption: { namespaceUID: 'uid-1', deletionPolicy: 'Release' },
  blockers: [],
  rejectedPods: [{ name: 'debug', reason: 'violates PodSecurity' }],
  warnings: [],
  changes: ['new pods must meet the baseline Pod Security Standard'],
};

test('a namespace is adopted only after its rejected pods are accepted', async ({ page, api }) => {
  const name = uniqueName('adopt');
  const space = `${LOFT}/namespaces/p-${name}/spaceinstances/team-a`;
  await api('POST', `${LOFT}/clusters`, { metadata: { name }, spec: { region: 'eu' } });
  await api('POST', `${LOFT}/projects`, { metadata: { name }, spec: { allowedClusters: [{ name }] } });
  await page.route('**/adoptionplan?namespace=team-a', (route) => route.fulfill({ json: PLAN }));

  await page.goto(`/ui/clusters/${name}?adopt=true`);
  const dialog = page.getByRole('dialog', { name: 'Adopt a namespace' });
  await dialog.getByRole('textbox', { name: 'Namespace' }).fill('team-a');
  await dialog.getByRole('button', { name: 'Check' }).click();
  await expect(dialog.getByText('debug: violates PodSecurity')).toBeVisible();
  await expectAccessible(page);

  await dialog.getByLabel('Project').first().fill(name);
  await page.getByRole('option', { name }).click();
  await expect(dialog.getByPlaceholder('No template')).toBeVisible();
  const adopt = dialog.getByRole('button', { name: 'Adopt as space' });
  await expect(adopt).toBeDisabled();
  await dialog.getByRole('checkbox').check();
  await adopt.click();

  await expect(page.getByRole('heading', { name: 'team-a' })).toBeVisible();
  expect((await api('GET', space)).spec.adoption).toEqual(PLAN.adoption);

  for (const path of [space, `${LOFT}/projects/${name}`, `${LOFT}/clusters/${name}`]) await api('DELETE', path);
});
