import type { Page } from '@playwright/test';
import { UI_HEADER } from './accounts';
import { expect } from './fixtures';

/** Creates a pod that needs GPUs of one model, as soon as its tenant cluster accepts it. */
export async function createGpuPod(
  page: Page,
  tenant: { project: string; name: string },
  name: string,
  gpus: number,
  model: string,
): Promise<void> {
  const pods = `/kubernetes/project/${tenant.project}/virtualcluster/${tenant.name}/api/v1/namespaces/default/pods`;
  const containers = [{ name: 'train', image: 'train', resources: { limits: { 'nvidia.com/gpu': String(gpus) } } }];
  const spec = { containers, nodeSelector: { 'hanse.dev/gpu-model': model } };
  const data = { apiVersion: 'v1', kind: 'Pod', metadata: { name }, spec };
  // The request fails until the control plane runs and the default service account exists.
  await expect.poll(async () => (await page.request.post(pods, { data, headers: UI_HEADER })).status()).toBe(201);
}
