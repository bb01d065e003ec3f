import { Button, Stack, Text } from '@mantine/core';
import { CircleCheck, CircleX, Info, RefreshCw, TriangleAlert } from 'lucide-react';
import { ApiError } from '@/api/client';
import { useSelf } from '@/api/session';
import { Age } from '@/components/Age';
import { Badge } from '@/components/Badge';
import { CodeBlock } from '@/components/CodeBlock';
import classes from '@/components/components.module.css';
import { Feed, FeedItem } from '@/components/Conditions';
import { Card, Facts, Page } from '@/components/Page';
import { Prose } from '@/components/Prose';
import { EmptyState, ErrorNotice, ErrorState, Loading, Notice } from '@/components/states';
import { DataTable, type Column } from '@/components/table/DataTable';
import { formatBytes, plural, sentence } from '@/lib/format';
import {
  certificatesOf,
  SEVERITIES,
  type Backup,
  type BackupStatus,
  type Certificate,
  type Finding,
} from './diagnostics';
import { StorageCard } from './StorageCard';
import { useDiagnostics } from './useDiagnostics';

const TITLE = { title: 'Operations', description: 'The checks of hanse doctor, backups, storage and certificates.' };
const STYLES = {
  Failed: { tone: 'danger', icon: CircleX },
  Warning: { tone: 'warning', icon: TriangleAlert },
  Advice: { tone: 'info', icon: Info },
  Passed: { tone: 'success', icon: CircleCheck },
} as const;
const ROLES: Record<string, string> = { ca: 'CA', server: 'Server', public: 'Public', agent: 'Agent' };
const SCHEDULE = 'hanse backup schedule @daily --retention-days 14';

export default function OperationsPage() {
  const { unrestricted } = useSelf();
  const { data, error, isFetching, dataUpdatedAt, refetch } = useDiagnostics();

  if (!data) {
    const problem = unrestricted ? error : new ApiError(403, 'Only administrators can check the installation.');
    return (
      <Page {...TITLE}>
        <Card>{problem ? <ErrorState error={problem} /> : <Loading />}</Card>
      </Page>
    );
  }

  const worst = SEVERITIES.find((severity) => data.findings.some(({ status }) => status === severity)) ?? 'Passed';
  return (
    <Page
      {...TITLE}
      badge={error ? <Badge tone="warning">Outdated</Badge> : <Badge {...STYLES[worst]}>{worst}</Badge>}
      facts={[
        ['Checked', <Age key="age" time={new Date(dataUpdatedAt).toISOString()} relative />],
        ['From server', data.observer],
      ]}
      actions={
        <Button
          variant="default"
          leftSection={<RefreshCw size={14} />}
          loading={isFetching}
          onClick={() => void refetch()}
        >
          Check again
        </Button>
      }
    >
      <ErrorNotice error={error} />
      <Checks findings={data.findings} />
      <Backups status={data.backups} />
      <StorageCard />
      <Card title="Certificates" description="For each server and purpose, the one that expires first." flush>
        <DataTable
          bare
          label="Certificates"
          urlPrefix="certificates-"
          list={{ items: certificatesOf(data) }}
          columns={CERTIFICATE_COLUMNS}
          rowKey={({ server, role }) => `${server}/${role}`}
          maxHeight={480}
          empty={<EmptyState title="No server has reported its certificates" />}
        />
      </Card>
    </Page>
  );
}

function Checks({ findings }: { findings: Finding[] }) {
  const [failed = [], warnings = [], advice = [], passed = []] = SEVERITIES.map((severity) =>
    findings.filter(({ status }) => status === severity),
  );
  const problems = [...failed, ...warnings, ...advice];
  return (
    <Card title="Checks" flush>
      {problems.length > 0 && <Findings findings={problems} />}
      {passed.length > 0 && (
        <details className={classes.folded}>
          <summary>{plural(passed.length, 'check has', 'checks have')} passed</summary>
          <Findings findings={passed} />
        </details>
      )}
    </Card>
  );
}

function Findings({ findings }: { findings: Finding[] }) {
  return (
    <Feed>
      {findings.map(({ check, subject, status, message, remedy }) => (
        <FeedItem
          key={`${check}/${subject}/${message}`}
          {...STYLES[status]}
          title={sentence(check)}
          note={`${status} · ${subject}`}
        >
          <div>{message}</div>
          {remedy && (
            <Text inherit c="var(--text)">
              <Prose text={remedy} />
            </Text>
          )}
        </FeedItem>
      ))}
    </Feed>
  );
}

const CERTIFICATE_COLUMNS: Column<Certificate>[] = [
  { id: 'role', header: 'Purpose', width: 100, value: ({ role }) => ROLES[role] ?? role },
  {
    id: 'expires',
    header: 'Expires',
    width: 110,
    value: ({ expires }) => expires,
    cell: ({ expires }) => <Age time={expires} relative />,
  },
  { id: 'server', header: 'Server', width: 120, value: ({ server }) => server },
  { id: 'name', header: 'Issued to', value: ({ name }) => name },
];

function BackupBadge({ backup: { problem, missing } }: { backup: Backup }) {
  if (problem) {
    return (
      <Badge {...STYLES.Failed} hint={problem}>
        Unreadable
      </Badge>
    );
  }
  if (missing) {
    return (
      <Badge {...STYLES.Warning} hint={`It lacks tenant clusters such as ${missing.join(', ')}.`}>
        Incomplete
      </Badge>
    );
  }
  return <Badge {...STYLES.Passed}>Completed</Badge>;
}

const BACKUP_COLUMNS: Column<Backup>[] = [
  {
    id: 'time',
    header: 'Taken',
    width: 100,
    value: ({ time }) => time,
    cell: ({ time }) => <Age time={time} relative />,
  },
  {
    id: 'status',
    header: 'Status',
    width: 130,
    cell: (backup) => <BackupBadge backup={backup} />,
  },
  {
    id: 'size',
    header: 'Size',
    width: 100,
    value: ({ sizeBytes }) => sizeBytes,
    cell: ({ sizeBytes }) => sizeBytes > 0 && formatBytes(sizeBytes),
  },
  { id: 'name', header: 'Name', value: ({ name }) => name },
];

function Backups({ status }: { status: BackupStatus | null }) {
  if (!status) {
    return (
      <Card title="Backups">
        <Stack gap="sm">
          <Notice tone="warning" title="There is no scheduled backup">
            Backups and default snapshots were switched off. This command starts them again.
          </Notice>
          <CodeBlock label="Command that schedules backups" code={SCHEDULE} />
        </Stack>
      </Card>
    );
  }

  const { settings, latest, location, verifiedAt, nextTime, backups } = status;
  const kept = location ? (location.url ?? Object.keys(location.servers ?? {}).join(', ')) : 'Unknown';
  return (
    <Card title="Backups">
      <Stack gap="sm">
        <Facts
          facts={[
            ['Latest', latest ? <Age key="latest" time={latest.time} relative /> : 'None has succeeded'],
            ['Kept on', kept],
            ['Last read back', verifiedAt ? <Age key="verified" time={verifiedAt} relative /> : 'Never'],
            ['Next is due', <Age key="next" time={nextTime} relative />],
            ['Schedule', `${settings.schedule} (${settings.timezone || 'UTC'})`],
            ['Retention', plural(settings.retentionDays, 'day', 'days')],
          ]}
        />
        <DataTable
          bare
          label="Backups"
          urlPrefix="backups-"
          list={{ items: backups }}
          columns={BACKUP_COLUMNS}
          defaultSort="-time"
          rowKey={({ name }) => name}
          maxHeight={300}
          empty={<EmptyState title="No backups yet">The checks above have the reason.</EmptyState>}
        />
      </Stack>
    </Card>
  );
}
