import { Pencil, Plus, Trash2 } from 'lucide-react';
import { Fragment, type ReactNode } from 'react';
import { useList } from '@/api/live';
import { objectKey, type KubeObject, type Resource } from '@/api/resources';
import { remove } from '@/api/write';
import { command } from '@/lib/format';
import { useSearchParams } from '@/lib/navigation';
import { ActionButton, ActionMenuItem } from './actions';
import { confirm } from './ConfirmDialog';
import { Page } from './Page';
import { Notice } from './states';
import { DataTable, type Column } from './table/DataTable';

interface Props<T extends KubeObject> {
  title: string;
  description: string;
  /** What one object is called, as in "Create shared secret". */
  noun: string;
  resource: Resource<T>;
  /** The object from which a new one starts. If it has a namespace, the page lists that. */
  blank: T;
  columns: Column<T>[];
  empty: ReactNode;
  /** What a deletion does. */
  deletion: string;
  /** Renders the `FormDrawer` for a new or a stored object. */
  form: (object: T, onClose: () => void) => ReactNode;
}

/** The page of a kind that needs no page for each object: a table, and a drawer that creates or edits one. */
export function ObjectListPage<T extends KubeObject>(props: Props<T>) {
  const { title, noun, resource, blank } = props;
  const { namespace } = blank.metadata;
  const list = useList(resource, { namespace });
  const [params, update] = useSearchParams();
  const selected = list.items.find(({ metadata }) => metadata.name === params.edit);

  const edit = ({ metadata }: T) => update({ edit: metadata.name }, { push: true });
  const close = () => update({ create: undefined, edit: undefined });
  const action = (verb: string, object?: T) => ({ verb, resource, namespace, name: object?.metadata.name });

  const askToDelete = (object: T) => {
    const { name } = object.metadata;
    const scope = namespace ? ['-n', namespace] : [];
    confirm({
      title: `Delete ${noun} ${name}?`,
      body: props.deletion,
      action: `Delete ${noun}`,
      danger: true,
      cli: command('kubectl', '--context', 'hanse_management', ...scope, 'delete', resource.plural, name),
      run: () => remove(resource, object),
    });
  };

  const create = (
    <ActionButton icon={Plus} requires={action('create')} onClick={() => update({ create: 'true' }, { push: true })}>
      Create {noun}
    </ActionButton>
  );

  return (
    <Page title={title} description={props.description} actions={create}>
      {params.edit && !selected && !list.loading && !list.error && (
        <Notice tone="warning">
          There is no {noun} {params.edit}.
        </Notice>
      )}
      <DataTable
        label={title}
        list={list}
        columns={props.columns}
        defaultSort="name"
        rowKey={objectKey}
        onRowClick={edit}
        rowMenu={(object) => (
          <>
            <ActionMenuItem icon={Pencil} requires={action('patch', object)} onClick={() => edit(object)}>
              Edit
            </ActionMenuItem>
            <ActionMenuItem
              icon={Trash2}
              requires={action('delete', object)}
              onClick={() => askToDelete(object)}
              danger
            >
              Delete
            </ActionMenuItem>
          </>
        )}
        empty={props.empty}
      />
      {params.create && props.form(blank, close)}
      {selected && <Fragment key={selected.metadata.uid}>{props.form(selected, close)}</Fragment>}
    </Page>
  );
}
