import { Text } from '@mantine/core';
import { UsageBar } from '@/components/UsageBar';
import classes from '../projects/projects.module.css';
import { share } from './report';

/** A number of GPUs and its limit, if there is one, in one line of a table. */
export function Share({ count = 0, limit, label }: { count?: number; limit?: number; label: string }) {
  return (
    <div className={classes.cellUsage}>
      {limit === undefined ? <span /> : <UsageBar capacity ratio={share(count, limit)} label={label} />}
      <Text span truncate className={classes.amount}>
        {limit === undefined ? count : `${count} of ${limit}`}
      </Text>
    </div>
  );
}
