import { Text, TextInput } from '@mantine/core';
import { useObject } from '@/api/live';
import { useCan } from '@/api/session';
import { AppLink } from '@/components/AppLink';
import { ObjectForm } from '@/components/editor/ObjectForm';
import { useEditor } from '@/components/editor/useEditor';
import { notifySuccess } from '@/components/notify';
import { Card, Facts, type Fact } from '@/components/Page';
import { ErrorState, Loading } from '@/components/states';
import { useReport as useGpuReport } from '../gpus/useReport';
import { MapField } from '../nodes/fields';
import { PRICE_LISTS, type PriceList, type Report } from './report';
import { useCostReport } from './useCostReport';

/** Name of the only price list. Until it is created, the server uses default prices. */
const NAME = 'default';

const PRICES = [
  ['controlPlaneHour', 'Control plane, per hour'],
  ['cpuHour', 'Requested CPU on shared nodes, per hour'],
  ['memoryGiBHour', 'Requested GiB of memory on shared nodes, per hour'],
] as const;

export function PricesTab() {
  const report = useCostReport('project', '24h', { limit: 1 });
  const edit = useCan({ verb: 'patch', resource: PRICE_LISTS, name: NAME });
  const stored = useObject(PRICE_LISTS, NAME, { enabled: edit.allowed });

  if (stored.error && stored.error.code !== 404) return <ErrorState error={stored.error} />;
  if (!report.data) return report.error ? <ErrorState error={report.error} /> : <Loading />;
  if (edit.loading || stored.loading) return <Loading />;

  const { prices } = report.data;
  return (
    <>
      <Text c="dimmed">
        When an administrator changes a price, earlier usage keeps the old one. The price of a node is the cost of its{' '}
        <AppLink to="/nodes/types" underline="always">
          node type
        </AppLink>
        .
      </Text>
      <Card>
        {edit.allowed ? (
          <PriceForm list={stored.data ?? { metadata: { name: NAME }, spec: prices }} />
        ) : (
          <Facts facts={priceFacts(prices)} />
        )}
      </Card>
    </>
  );
}

function priceFacts(prices: Report['prices']): Fact[] {
  const fact = (label: string, price?: string): Fact => [label, `${price} ${prices.currency}`];
  return [
    ...PRICES.map(([field, label]) => fact(label, prices[field])),
    ...Object.entries(prices.gpuHour ?? {}).map(([model, price]) => fact(`GPU ${model}, per hour`, price)),
  ];
}

function PriceForm({ list }: { list: PriceList }) {
  const editor = useEditor(PRICE_LISTS, list);
  const currency = editor.draft.spec?.currency;
  const models = useGpuReport().data?.flatMap(({ model }) => model || []);

  return (
    <ObjectForm editor={editor} submitLabel="Save" onSaved={() => notifySuccess('Saved the prices.')}>
      <TextInput
        label="Currency"
        description="A code such as USD or EUR. Earlier amounts are not converted."
        {...editor.text('spec.currency')}
      />
      {PRICES.map(([field, label]) => (
        <TextInput
          key={field}
          label={label}
          inputMode="decimal"
          rightSection={currency}
          rightSectionWidth={48}
          {...editor.text(['spec', field])}
        />
      ))}
      <MapField
        editor={editor}
        path={['spec', 'gpuHour']}
        label="GPU, per hour"
        description={`In ${currency ?? 'the currency above'}. This is added to the cost of the node type.`}
        noun="GPU model"
        suggestions={models}
      />
    </ObjectForm>
  );
}
