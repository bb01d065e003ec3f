import { expect, test } from 'vitest';
import { missingProperty, PRESETS, withPreset } from './presets';

test.each(PRESETS)('the preset $label has a field for each setting that its module reads', (preset) => {
  const { spec } = preset.provider;
  const read = [...preset.module.matchAll(/local\.settings\["([^"]+)"\]/g)].map(([, key]) => key);
  for (const type of spec?.terraform?.nodeTypes ?? []) {
    // The server gives every type a capacity type.
    const given = [...Object.keys({ ...spec?.properties, ...type.properties }), 'karpenter.sh/capacity-type'];
    expect(given).toEqual(expect.arrayContaining(read));
  }
  expect(preset.credentials).toMatch(/must have the key/);
  const draft = withPreset({ metadata: { name: 'mine' } }, preset.label);
  expect(draft.metadata.name).toBe('mine');
  expect(JSON.stringify(draft.spec?.properties)).not.toMatch(/example|0123|ID|KEY/);
  expect(missingProperty(draft)).toMatch(/^Enter the shared property/);
});

test.each(PRESETS)('the machines of $label use all that its environment creates for their tenant', (preset) => {
  const { spec } = preset.provider;
  const environment = spec?.terraform?.nodeEnvironmentTemplate?.infrastructure;
  expect(environment?.git).toBeUndefined();
  const matches = (pattern: RegExp) => [...(environment?.inline ?? '').matchAll(pattern)].map(([, name]) => name);
  expect(Object.keys(spec?.properties ?? {})).toEqual(expect.arrayContaining(matches(/local\.settings\["([^"]+)"\]/g)));

  const outputs = matches(/^output "(\w+)"/gm);
  expect(outputs).not.toEqual([]);
  for (const name of outputs) expect(preset.module).toContain(`.${name}`);
});
