import { AppLink } from '@/components/AppLink';
import type { Series } from '@/components/charts/BarChart';
import { Card } from '@/components/Page';
import { ErrorState, Loading } from '@/components/states';
import classes from './cost.module.css';
import { CostChart } from './CostChart';
import { formatHours, formatMoney, type Usage } from './report';
import { hourSeries } from './series';
import { useCostReport } from './useCostReport';

const COST: Series<Usage> = { label: 'Cost', color: 'var(--neutral)', value: (usage) => usage.costMicros };
const CHARTS = [COST, hourSeries('controlPlane'), hourSeries('cpu'), hourSeries('gpu')];

/** The overview's charts of the user's projects. */
export function UsageCard() {
  const { data, error } = useCostReport('project', '24h', { limit: 1 });
  return (
    <Card title="Usage in the last 24 hours (UTC)" actions={<AppLink to="/cost?period=24h">Cost details</AppLink>}>
      <div className={classes.smallCharts}>
        {!data && (error ? <ErrorState error={error} /> : <Loading />)}
        {data &&
          CHARTS.map((series) => (
            <figure key={series.label}>
              <figcaption>
                {series.label}{' '}
                <strong>
                  {series === COST
                    ? formatMoney(data.total.costMicros, data.currency)
                    : formatHours(series.value(data.total))}
                </strong>
              </figcaption>
              <CostChart
                label={series.label}
                report={data}
                series={[series]}
                money={series === COST}
                height={72}
                maxLabels={3}
              />
            </figure>
          ))}
      </div>
    </Card>
  );
}
