import { Drawer } from '@mantine/core';
import { useMemo, useState } from 'react';
import { useObject } from '@/api/live';
import { FormDrawer } from '@/components/editor/ObjectForm';
import { useEditor } from '@/components/editor/useEditor';
import { notifySuccess } from '@/components/notify';
import { EmptyState, ErrorState, Loading } from '@/components/states';
import { useSearchParams } from '@/lib/navigation';
import { kubectl, type Subject } from './subject';
import { isEditable } from './summary';
import { text } from './untrusted';

/** The YAML of an object of a tenant cluster, with the diff and the conflict handling of every other form. */
export function EditDrawer(props: Omit<Subject, 'object'>) {
  const { kind, resource, namespace, name } = props;
  const [, update] = useSearchParams();
  const { data, error } = useObject(resource, name, { namespace });

  // The edit must outlive an interruption of the watch.
  const [object, setObject] = useState(data);
  if (data && data !== object) setObject(data);
  const canEdit = useMemo(
    // Saving goes to the path that the object itself names.
    () => isEditable(object) && text(object, 'metadata', 'namespace') === (namespace ?? ''),
    [object, namespace],
  );

  const title = `Edit ${kind.kind} ${name}`;
  const close = () => update({ view: undefined });
  if (object && canEdit) return <Form subject={{ ...props, object }} title={title} onClose={close} />;

  let body = <Loading />;
  if (object) body = <EmptyState title="This object is too large to edit here">Use kubectl.</EmptyState>;
  else if (error) body = <ErrorState error={error} />;
  return (
    <Drawer opened onClose={close} title={title} size="min(960px, 92vw)">
      {body}
    </Drawer>
  );
}

function Form({ subject, title, onClose }: { subject: Subject; title: string; onClose: () => void }) {
  const editor = useEditor(subject.resource, subject.object);
  const onSaved = () => {
    notifySuccess(`Saved ${subject.name}.`);
    onClose();
  };
  const warning =
    text(subject.object, 'metadata', 'labels', 'hanse.dev/applied') &&
    "This object comes from the tenant cluster's configuration or template. Changes to fields that are set there are undone.";
  return <FormDrawer {...{ title, warning, editor, onSaved, onClose }} cli={kubectl(subject, ['edit'])} />;
}
