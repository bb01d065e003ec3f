import { CircleCheck, CircleDashed, CircleX, TriangleAlert } from 'lucide-react';
import { sentence } from '@/lib/format';
import { Feed, FeedItem } from './Conditions';

const RESULTS = {
  Passed: { icon: CircleCheck, tone: 'success' },
  Warning: { icon: TriangleAlert, tone: 'warning' },
  Failed: { icon: CircleX, tone: 'danger' },
  Skipped: { icon: CircleDashed, tone: 'neutral' },
} as const;

export interface Check {
  check?: string;
  result?: keyof typeof RESULTS;
  message?: string;
}

/** The checks of a provider's test. Put it in a `Card` with `flush`. */
export function Checks({ checks = [] }: { checks?: Check[] }) {
  return (
    <Feed>
      {checks.map(({ check = '', result = 'Skipped', message = '' }) => (
        <FeedItem key={check + message} {...RESULTS[result]} title={sentence(check)} note={result}>
          {sentence(message)}
        </FeedItem>
      ))}
    </Feed>
  );
}
