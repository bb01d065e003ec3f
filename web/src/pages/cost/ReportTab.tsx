import { Button, Group, SegmentedControl, Select, Text } from '@mantine/core';
import { Coins, Download, X } from 'lucide-react';
import { useState } from 'react';
import { useList } from '@/api/live';
import { PROJECTS } from '@/api/resources';
import { ActionButton } from '@/components/actions';
import { Legend } from '@/components/charts/BarChart';
import { Totals } from '@/components/charts/Totals';
import { Card } from '@/components/Page';
import { EmptyState, ErrorState, Loading, Notice } from '@/components/states';
import { download } from '@/lib/download';
import { sentence } from '@/lib/format';
import { useSearchParams } from '@/lib/navigation';
import classes from './cost.module.css';
import { CostChart } from './CostChart';
import { reportCsv } from './export';
import { parsePeriod, periodChoices } from './period';
import { formatHours, formatMoney, hoursOf, METERED, RESOURCES, type Grouping } from './report';
import { costSeries, hourSeries, SAVINGS } from './series';
import { Breakdown, LineItems } from './tables';
import { useCostReport, type TimedReport } from './useCostReport';

const GROUPINGS: { value: Grouping; label: string }[] = [
  { value: 'tenant', label: 'By tenant cluster' },
  { value: 'project', label: 'By project' },
  { value: 'owner', label: 'By owner' },
];

/** The filters that have no field of their own. A row or a link sets them. */
const FILTERS = { tenant: 'Tenant cluster', owner: 'Owner', currency: 'Currency' };

export function ReportTab() {
  const [params, update] = useSearchParams();
  const [now] = useState(Date.now);

  const { project, tenant, owner, currency } = params;
  const period = parsePeriod(params.period);
  const grouping = GROUPINGS.find(({ value }) => value === params.by)?.value ?? 'tenant';
  const { data, error, isPlaceholderData } = useCostReport(grouping, period, { project, tenant, owner, currency });

  return (
    <>
      <Group gap="xs">
        <Select
          aria-label="Period"
          w={150}
          data={periodChoices(period, now)}
          value={period}
          onChange={(value) => update({ period: value ?? undefined })}
        />
        <ProjectSelect />
        <SegmentedControl
          size="xs"
          aria-label="Grouping"
          data={GROUPINGS}
          value={grouping}
          onChange={(by) => update({ by })}
        />
        {Object.entries(FILTERS).map(
          ([name, label]) =>
            params[name] && (
              <Button
                key={name}
                variant="default"
                maw={300}
                rightSection={<X size={14} role="img" aria-label="Remove filter" />}
                onClick={() => update({ [name]: undefined })}
              >
                {label}: {params[name]}
              </Button>
            ),
        )}
        <DownloadButton report={isPlaceholderData ? undefined : data} />
      </Group>
      {!data && (error ? <ErrorState error={error} /> : <Loading />)}
      {data && error && (
        <Notice tone="warning" title="This report could not be refreshed">
          {sentence(error.message)}
        </Notice>
      )}
      {data && (
        <div className={classes.report} aria-busy={isPlaceholderData}>
          {data.warnings.map((warning) => (
            <Notice key={warning} tone="warning">
              {sentence(warning)}
            </Notice>
          ))}
          <Content report={data} />
        </div>
      )}
    </>
  );
}

function ProjectSelect() {
  const [{ project }, update] = useSearchParams();
  const projects = new Set(useList(PROJECTS).items.map(({ metadata }) => metadata.name));
  if (project) projects.add(project);
  return (
    <Select
      aria-label="Project"
      w={170}
      placeholder="All projects"
      searchable
      clearable
      data={[...projects].sort()}
      value={project ?? null}
      onChange={(value) => update({ project: value ?? undefined, tenant: undefined })}
    />
  );
}

function DownloadButton({ report }: { report?: TimedReport }) {
  return (
    <ActionButton
      variant="default"
      ml="auto"
      icon={Download}
      disabledReason={!report?.rows.length && 'There is no usage to download.'}
      onClick={() =>
        report && download(`cost-by-${report.groupBy}-${report.start.slice(0, 10)}.csv`, reportCsv(report))
      }
    >
      Download CSV
    </ActionButton>
  );
}

function Content({ report }: { report: TimedReport }) {
  if (report.rows.length === 0) {
    return (
      <Card>
        <EmptyState icon={Coins} title="No usage in this period">
          Usage appears within a minute after a tenant cluster starts. Try another period or project.
        </EmptyState>
      </Card>
    );
  }

  const series = costSeries(report.total);
  const title = `Cost per ${report.step}`;
  return (
    <>
      <CostTotals report={report} />
      <div className={classes.columns}>
        <Card title={title} actions={<Legend series={series} />}>
          <CostChart label={title} report={report} series={series} money height={180} maxLabels={6} />
        </Card>
        <Card
          title="Saved by sleep"
          actions={
            <Text c="dimmed" size="xs">
              Estimated from {formatHours(report.total.sleepSeconds / 3600)} hours asleep
            </Text>
          }
        >
          <CostChart label={SAVINGS.label} report={report} series={[SAVINGS]} money height={180} maxLabels={5} />
        </Card>
      </div>
      <Breakdown report={report} />
      <div className={classes.columns}>
        <Card title="Cost by resource" flush>
          <LineItems report={report} />
        </Card>
        <UsageChart report={report} />
      </div>
    </>
  );
}

function CostTotals({ report: { total, currency } }: { report: TimedReport }) {
  const totals = [
    { label: 'Cost', value: formatMoney(total.costMicros, currency) },
    { label: SAVINGS.label, value: formatMoney(total.savingsMicros, currency) },
    ...(['controlPlane', 'node', 'gpu'] as const).map((each) => ({
      label: RESOURCES[each].unit,
      value: formatHours(hoursOf(total, each)),
    })),
  ];
  return <Totals totals={totals} />;
}

function UsageChart({ report }: { report: TimedReport }) {
  const [params, update] = useSearchParams();
  const metered = METERED.find((each) => each === params.resource) ?? 'controlPlane';
  const series = hourSeries(metered);

  const choices = METERED.map((value) => ({ value, label: RESOURCES[value].unit }));
  const select = (
    <Select
      aria-label="Resource"
      size="xs"
      w={170}
      my={-2}
      data={choices}
      value={metered}
      onChange={(value) => update({ resource: value ?? undefined })}
    />
  );

  return (
    <Card title={`Usage per ${report.step}`} actions={select}>
      <CostChart label={series.label} report={report} series={[series]} height={180} maxLabels={5} />
    </Card>
  );
}
