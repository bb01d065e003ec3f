import { Button, Group, Modal, Stack, Text } from '@mantine/core';
import { useQuery } from '@tanstack/react-query';
import { ExternalLink } from 'lucide-react';
import { request } from '@/api/client';
import { apiPath, IDENTITY_PROVIDERS } from '@/api/resources';
import { Checks, type Check } from '@/components/Checks';
import { CodeBlock } from '@/components/CodeBlock';
import { openDialog } from '@/components/dialogHost';
import { Card } from '@/components/Page';
import { ErrorNotice, Loading } from '@/components/states';
import { command, safeUrl } from '@/lib/format';

interface TestResult {
  succeeded: boolean;
  checks: Check[];
  loginURL?: string;
}

export function testProvider(name: string): void {
  openDialog((close) => <TestDialog name={name} close={close} />);
}

function TestDialog({ name, close }: { name: string; close: () => void }) {
  const path = apiPath(IDENTITY_PROVIDERS, { name, subresource: 'test' });
  const { data, error, isFetching, refetch } = useQuery({
    queryKey: [path],
    queryFn: async () => (await request<{ status: TestResult }>(path, { body: {} })).status,
    gcTime: 0,
    refetchOnWindowFocus: false,
  });

  const loginUrl = data?.succeeded ? safeUrl(data.loginURL) : undefined;
  return (
    <Modal opened onClose={close} title={`Test of ${name}`} size={620}>
      <Stack gap="sm">
        {!data && !error && <Loading />}
        <ErrorNotice error={error} />
        {data && (
          <>
            <Text role="status">
              {data.succeeded
                ? 'The settings work. A test login shows the resulting user and groups, and changes nothing.'
                : 'Signing in does not work with these settings. Correct what failed, and test again.'}
            </Text>
            <Card flush>
              <Checks checks={data.checks} />
            </Card>
          </>
        )}
        <CodeBlock label="CLI equivalent" code={command('hanse', 'auth', 'test-login', name)} />
        <Group justify="end" gap="xs">
          <Button variant="default" loading={isFetching} onClick={() => refetch()}>
            Test again
          </Button>
          {loginUrl && (
            <Button
              component="a"
              href={loginUrl}
              target="_blank"
              rel="noreferrer"
              rightSection={<ExternalLink size={14} />}
            >
              Open test login
            </Button>
          )}
        </Group>
      </Stack>
    </Modal>
  );
}
