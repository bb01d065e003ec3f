import { keepPreviousData, useQuery } from '@tanstack/react-query';
import { request, type Query } from '@/api/client';
import { apiPath } from '@/api/resources';
import { rangeOf, type Step } from './period';
import { COST_REPORTS, type Grouping, type Report } from './report';

/** Time between two reads of the report, which cannot be watched. */
const INTERVAL_MS = 30_000;

export type TimedReport = Report & { step: Step };

/** Returns the report of the user's projects. While one with other arguments loads, it returns the previous one. */
export function useCostReport(grouping: Grouping, period: string, query: Query) {
  return useQuery({
    queryKey: ['cost-report', grouping, period, query],
    queryFn: async (): Promise<TimedReport> => {
      const range = rangeOf(period, Date.now());
      const report = await request<Report>(apiPath(COST_REPORTS, { name: grouping }), {
        query: { ...range, ...query },
      });
      return { ...report, step: range.step };
    },
    placeholderData: keepPreviousData,
    refetchInterval: INTERVAL_MS,
  });
}

/** Returns the currency of the price list once it is known. Members can read it only from a report. */
export function useCurrency(): string | undefined {
  const queryFn = () =>
    request<Report>(apiPath(COST_REPORTS, { name: 'project' }), { query: { ...rangeOf('24h', Date.now()), limit: 1 } });
  return useQuery({ queryKey: ['cost-report', 'currency'], queryFn, staleTime: INTERVAL_MS }).data?.prices.currency;
}
