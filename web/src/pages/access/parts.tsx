import { Button, Group, Modal, Stack, Text } from '@mantine/core';
import { Plus } from 'lucide-react';
import { Fragment, type ReactNode } from 'react';
import type { KubeObject, Resource } from '@/api/resources';
import { ActionButton } from '@/components/actions';
import { Age, None } from '@/components/Age';
import { AppLink } from '@/components/AppLink';
import { CodeBlock } from '@/components/CodeBlock';
import { openDialog } from '@/components/dialogHost';
import { Owner } from '@/components/Owner';
import { Notice } from '@/components/states';
import type { Column } from '@/components/table/DataTable';
import { useSearchParams } from '@/lib/navigation';
import { paths } from '@/lib/paths';
import { toOwner, type Subject } from './subjects';

/** The column with the age of an object. */
export function ageColumn<T extends KubeObject>(): Column<T> {
  return {
    id: 'age',
    header: 'Age',
    width: 70,
    align: 'right',
    wideOnly: true,
    unsearchable: true,
    value: ({ metadata }) => -Date.parse(metadata.creationTimestamp ?? '') || undefined,
    cell: ({ metadata }) => <Age time={metadata.creationTimestamp} />,
  };
}

/** Names on one line, as links if `link` is given. */
export function Names({ names = [], link }: { names?: string[]; link?: (name: string) => string }) {
  if (names.length === 0) return <None />;
  return (
    <span title={names.join(', ')}>
      {names.map((name, index) => (
        <Fragment key={name}>
          {index > 0 && ', '}
          {link ? <AppLink to={link(name)}>{name}</AppLink> : name}
        </Fragment>
      ))}
    </span>
  );
}

/** A name, followed by a muted note. */
export function Noted({ name, note }: { name: ReactNode; note?: string }) {
  return (
    <>
      {name}
      {note && (
        <Text span c="dimmed" fw={400} ml={8}>
          {note}
        </Text>
      )}
    </>
  );
}

export function subjectPath({ kind, name }: Subject): string {
  return kind === 'User' ? paths.user(name) : paths.team(name);
}

export function SubjectName({ subject }: { subject: Subject }) {
  return <Owner owner={toOwner(subject)} />;
}

/** Returns whether the URL asks for the drawer that creates an object, and the function that closes it. */
export function useCreating(): [boolean, () => void] {
  const [params, update] = useSearchParams();
  return [params.create === 'true', () => update({ create: undefined })];
}

/** The button that opens the drawer of `useCreating`. */
export function CreateButton(props: { resource: Resource; secondary?: boolean; children: ReactNode }) {
  const [, update] = useSearchParams();
  return (
    <ActionButton
      icon={Plus}
      variant={props.secondary ? 'default' : undefined}
      requires={{ verb: 'create', resource: props.resource }}
      onClick={() => update({ create: 'true' }, { push: true })}
    >
      {props.children}
    </ActionButton>
  );
}

interface Secret {
  title: string;
  /** What the secret is, as in "Copy access key". */
  label: string;
  value: string;
  details: ReactNode;
}

/** Shows a secret that the server returns only once. */
export function showSecret({ title, label, value, details }: Secret): void {
  openDialog((close) => (
    <Modal opened onClose={close} title={title} size={620} closeOnClickOutside={false}>
      <Stack gap="sm">
        <Notice tone="warning">Copy the {label} now. It cannot be shown again.</Notice>
        <CodeBlock label={label} code={value} />
        {details}
        <Group justify="end">
          <Button onClick={close}>Done</Button>
        </Group>
      </Stack>
    </Modal>
  ));
}

interface DialogFormProps {
  title: string;
  action: string;
  cli: string;
  pending: boolean;
  onSubmit: () => void;
  close: () => void;
  children: ReactNode;
}

/** A dialog with a few fields and one action. */
export function DialogForm({ title, action, cli, pending, onSubmit, close, children }: DialogFormProps) {
  return (
    <Modal opened onClose={close} title={title} size={500}>
      <form
        noValidate
        onSubmit={(event) => {
          event.preventDefault();
          if (!pending) onSubmit();
        }}
      >
        <Stack gap="sm">
          {children}
          <CodeBlock label="CLI equivalent" code={cli} />
          <Group justify="end" gap="xs">
            <Button variant="default" onClick={close}>
              Cancel
            </Button>
            <Button type="submit" loading={pending}>
              {action}
            </Button>
          </Group>
        </Stack>
      </form>
    </Modal>
  );
}
