import { expect, test } from 'vitest';
import { parse } from 'yaml';
import type { Template, Tenant } from '@/api/resources';
import { previewValues } from './previewValues';
import { rolloutCounts, rolloutPhase, tenantProgress, type Rollout } from './rollout';
import { branch, comparableParts, followers, indexOf, nextVersion } from './versioning';

const metadata = { name: 't' };
const versioned = (...versions: string[]): Template => ({
  metadata,
  spec: { versions: versions.map((version) => ({ version })) },
});
const TEMPLATE = versioned('1.9.0', '2.0.0', '1.10.3');

test.each([
  ['1.10.3', 2],
  ['7.0.0', 1],
  [undefined, 1],
])('version %s selects position %d', (version, index) => expect(indexOf(TEMPLATE, version)).toBe(index));

test.each([
  ['1.9.0', '1.11.0'],
  ['2.0.0', '2.1.0'],
  [undefined, '1.0.0'],
])('the version after %s is %s', (base, next) => expect(nextVersion(TEMPLATE, base)).toBe(next));

test('a new version takes the edits, and leaves its base as it is stored', () => {
  const parameters = [{ variable: 'a' }];
  const draft = { metadata, spec: { versions: [{ version: '1.0.0', parameters }] } };
  expect(branch(versioned('1.0.0'), draft, 0).spec).toEqual({
    versions: [{ version: '1.0.0' }, { version: '1.1.0', parameters }],
  });
});

test('a new version keeps the edits to other versions', () => {
  const edited = { version: '1.0.0', parameters: [{ variable: 'a' }] };
  const draft = { metadata, spec: { versions: [edited, { version: '2.0.0' }] } };
  expect(branch(versioned('1.0.0', '2.0.0'), draft, 1).spec?.versions?.[0]).toEqual(edited);
});

test('the first version takes the content of a template without versions', () => {
  const template = { metadata, spec: { description: 'd', parameters: [{ variable: 'a' }] } };
  expect(branch(template, template, -1).spec).toEqual({
    description: 'd',
    versions: [{ version: '1.0.0', parameters: [{ variable: 'a' }] }],
  });
});

test.each([
  [TEMPLATE, '1.9.0', ['1.9.0']],
  [TEMPLATE, '1.10.3', ['1.x.x']],
  [TEMPLATE, '2.0.0', ['x.x.x']],
  [versioned(), undefined, ['x.x.x']],
])('a change reaches the tenant clusters that select it (%#)', (template, version, patterns) => {
  const tenants = ['1.9.0', '1.x.x', 'x.x.x', ''].flatMap((pattern) =>
    ['t', 'other'].map((name) => ({ metadata: { name: pattern }, spec: { templateRef: { name, version: pattern } } })),
  );
  expect(followers(template, version, tenants).map((tenant) => tenant.metadata.name)).toEqual(patterns);
});

test('a comparison leaves out no part of a version', () => {
  const template = { helmRelease: { values: 'v', chart: { version: 'c' } }, objects: 'o', access: {} };
  expect(comparableParts({ parameters: [{ variable: 'a' }], template })).toEqual({
    Parameters: '- variable: a\n',
    'vcluster.yaml': 'v',
    Objects: 'o',
    'Other settings': 'access: {}\nhelmRelease:\n  chart:\n    version: c\n',
  });
});

test('a preview applies defaults and types as the server does', () => {
  const parameters = [
    { variable: 'quota.pods', type: 'number', defaultValue: '20' },
    { variable: 'absent', type: 'number' },
    { variable: 'ha', type: 'boolean', defaultValue: 'true' },
    { variable: 'release' },
    { variable: 'team', required: true, placeholder: 'blue' },
    { variable: 'note', placeholder: 'unused' },
  ];
  expect(parse(previewValues(parameters, 'ha: false\nrelease: 1.30'))).toEqual({
    quota: { pods: 20 },
    ha: false,
    release: '1.30',
    team: 'blue',
    note: '',
  });
});

const ROLLOUT: Rollout = {
  phase: 'Progressing',
  total: 10,
  pending: 2,
  verified: 1,
  batch: [{ uid: 'b' }],
  failures: [{ uid: 'f', reason: 'RolledBack' }],
  skipped: ['s'],
};

test('the counts of a rollout add up to its total', () => {
  expect(rolloutCounts(ROLLOUT)).toEqual({
    Verified: 1,
    'Not verified': 4,
    Skipped: 1,
    Failed: 1,
    Updating: 1,
    Waiting: 2,
  });
});

test.each<[Template, string | undefined]>([
  [{ metadata }, undefined],
  [{ metadata, status: { rollout: { phase: 'Complete' } } }, undefined],
  [{ metadata, status: { rollout: ROLLOUT } }, 'Progressing'],
  [{ metadata: { name: 't' }, spec: { rollout: { paused: true } } }, 'Paused'],
])('the phase follows the status and the pause (%#)', (template, phase) => expect(rolloutPhase(template)).toBe(phase));

test.each([
  ['f', 'ConfigurationApplied', 'Error', { state: 'Failed', detail: 'RolledBack: why' }],
  ['b', 'Ready', 'Starting', { state: 'Updating', detail: 'why' }],
  ['s', 'ObjectsSynced', 'Error', { state: 'Skipped', detail: 'why' }],
  ['x', 'TemplateSynced', 'RolloutPending', { state: 'Waiting', detail: 'why' }],
  ['x', 'TemplateSynced', 'TemplateChangesAvailable', { state: 'On request', detail: 'why' }],
  ['x', 'TemplateSynced', 'NewTemplateVersionAvailable', undefined],
])('tenant cluster %s with %s=False (%s) is %j', (uid, type, reason, expected) => {
  const tenant: Tenant = {
    metadata: { name: 'a', uid },
    status: { conditions: [{ type, reason, status: 'False', message: 'why' }] },
  };
  expect(tenantProgress(ROLLOUT, tenant)).toEqual(expected && { tenant, ...expected });
});

test.each([
  ['ConfirmationRequired', { state: 'Skipped', detail: 'ConfirmationRequired: why' }],
  ['ErrorRenderingTemplate', { state: 'Failed', detail: 'RenderFailed: why' }],
])('tenant cluster that keeps its definition because of %s is %j', (reason, expected) => {
  const tenant: Tenant = {
    metadata: { name: 'a', uid: 'x' },
    status: { failedRender: {}, conditions: [{ type: 'TemplateResolved', reason, status: 'False', message: 'why' }] },
  };
  expect(tenantProgress(ROLLOUT, tenant)).toEqual({ tenant, ...expected });
});
