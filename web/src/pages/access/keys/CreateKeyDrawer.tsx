import { Checkbox, MultiSelect, Select, SimpleGrid, TextInput } from '@mantine/core';
import { useList } from '@/api/live';
import { ACCESS_KEYS, OWNED_ACCESS_KEYS, PROJECTS, TENANTS, type AccessKey } from '@/api/resources';
import { useCan, useSelf } from '@/api/session';
import { FormDrawer } from '@/components/editor/ObjectForm';
import { useEditor, type Editor } from '@/components/editor/useEditor';
import { plural } from '@/lib/format';
import { getIn } from '@/lib/json';
import { projectOf } from '@/lib/tenant';
import { cliDuration } from '../commands';
import { fromOwner, subjectKey, toOwner, type Subject } from '../subjects';
import { SubjectSelect } from '../SubjectSelect';
import { showKey } from './actions';
import { createKeyCommand, DAY, NO_ACTIVITY_LABEL, scopeProjects, scopeTenants } from './model';

/** Most options that a list shows. Typing finds the others. */
const MAX_OPTIONS = 50;

/** Returns the signed-in user or team, followed by the user's teams. */
export function useOwnSubjects(): Subject[] {
  const { user, team } = useSelf();
  const teams = [team, ...(user?.teams ?? [])].flatMap((entry): Subject[] =>
    entry ? [{ kind: 'Team', name: entry.name }] : [],
  );
  return user ? [{ kind: 'User', name: user.name }, ...teams] : teams;
}

export function CreateKeyDrawer({ owner, onClose }: { owner?: Subject; onClose: () => void }) {
  const own = useOwnSubjects();
  const forAnyone = useCan({ verb: 'create', resource: ACCESS_KEYS }).allowed;
  const initial = owner ?? own[0];
  const editor = useEditor<AccessKey>(forAnyone ? ACCESS_KEYS : OWNED_ACCESS_KEYS, {
    metadata: { name: '' },
    spec: { ...(initial && toOwner(initial)), ttl: 30 * DAY },
  });

  const subject = fromOwner(editor.draft.spec);
  const noActivity = ['metadata', 'labels', NO_ACTIVITY_LABEL];

  const setOwner = (next: Subject | undefined) => {
    const { user, team } = next ? toOwner(next) : { user: undefined, team: undefined };
    editor.set('spec.user', user);
    editor.set('spec.team', team);
  };
  const ownerField = {
    label: 'Owner',
    description: 'The key acts as this user or team.',
    error: editor.errorAt('spec.user') ?? editor.errorAt('spec.team'),
  };

  const onSaved = (key: AccessKey) => {
    onClose();
    showKey(key);
  };

  return (
    <FormDrawer
      title="Create an access key"
      editor={editor}
      cli={createKeyCommand(editor.draft)}
      onClose={onClose}
      onSaved={onSaved}
    >
      <TextInput label="Name" placeholder="Generated if empty" data-autofocus {...editor.text('metadata.name')} />
      <TextInput label="Purpose" placeholder="Deployments from CI" {...editor.text('spec.displayName')} />
      {forAnyone ? (
        <SubjectSelect {...ownerField} value={subject} onChange={setOwner} />
      ) : (
        <Select
          {...ownerField}
          data={own.map((entry) => ({ value: subjectKey(entry), label: `${entry.kind} ${entry.name}` }))}
          value={subject ? subjectKey(subject) : null}
          onChange={(key) => setOwner(own.find((entry) => subjectKey(entry) === key))}
        />
      )}
      <SimpleGrid cols={2} spacing="sm">
        <Lifetime editor={editor} path="spec.ttl" label="Expires after" />
        <Lifetime editor={editor} path="spec.ttlAfterLastActivity" label="Expires if unused for" />
      </SimpleGrid>
      <ScopeFields editor={editor} />
      <Checkbox
        label="Let tenant clusters sleep"
        description="Requests with this key neither wake them nor keep them awake. Use it for monitoring and GitOps."
        checked={getIn(editor.draft, noActivity) === 'true'}
        onChange={(event) => editor.set(noActivity, event.currentTarget.checked ? 'true' : undefined)}
      />
    </FormDrawer>
  );
}

function Lifetime({ editor, path, label }: { editor: Editor<AccessKey>; path: string; label: string }) {
  const seconds = Number(getIn(editor.draft, path)) || 0;
  const choices = new Set([...[1, 7, 30, 90, 365].map((days) => days * DAY), 0, seconds]);
  const describe = (value: number) => (value % DAY === 0 ? plural(value / DAY, 'day') : cliDuration(value));
  return (
    <Select
      label={label}
      data={[...choices].map((value) => ({ value: String(value), label: value ? describe(value) : 'No limit' }))}
      value={String(seconds)}
      error={editor.errorAt(path)}
      onChange={(value) => editor.set(path, Number(value) || undefined)}
    />
  );
}

function ScopeFields({ editor }: { editor: Editor<AccessKey> }) {
  const projects = useList(PROJECTS).items.map(({ metadata }) => metadata.name);
  const tenants = useList(TENANTS).items.map((tenant) => `${projectOf(tenant)}/${tenant.metadata.name}`);

  const set = (part: string, entries: object[]) =>
    editor.set(`spec.scope.${part}`, entries.length > 0 ? entries : undefined);
  const toTenant = (value: string) => {
    const [project, virtualCluster] = value.split('/');
    return { project, virtualCluster };
  };
  const shared = {
    searchable: true,
    limit: MAX_OPTIONS,
    nothingFoundMessage: 'Nothing matches',
    placeholder: editor.draft.spec?.scope ? undefined : 'No restriction',
  };

  return (
    <>
      <MultiSelect
        {...shared}
        label="Restrict to projects"
        data={projects.sort()}
        value={scopeProjects(editor.draft)}
        error={editor.errorAt('spec.scope')}
        onChange={(values) =>
          set(
            'projects',
            values.map((project) => ({ project })),
          )
        }
      />
      <MultiSelect
        {...shared}
        label="Restrict to tenant clusters"
        description="A restricted key reaches only what these two lists name, and never more than its owner."
        data={tenants.sort()}
        value={scopeTenants(editor.draft)}
        onChange={(values) => set('virtualClusters', values.map(toTenant))}
      />
    </>
  );
}
