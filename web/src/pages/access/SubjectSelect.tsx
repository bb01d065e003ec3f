import { Combobox, Group, InputBase, Text, useCombobox } from '@mantine/core';
import { useQuery } from '@tanstack/react-query';
import { User, Users } from 'lucide-react';
import { useState, type CSSProperties, type ReactNode } from 'react';
import { request } from '@/api/client';
import { useList } from '@/api/live';
import { apiPath, PROJECTS, TEAMS, USERS } from '@/api/resources';
import { useCan, useSelf } from '@/api/session';
import { subjectKey, subjectOptions, type Subject, type SubjectOption } from './subjects';

export { fromOwner, toOwner, type Subject } from './subjects';

interface SubjectSelectProps {
  value: Subject | null | undefined;
  onChange: (subject: Subject) => void;
  /** Project whose members are suggested to those who may not list users and teams. */
  project?: string;
  /** Offers only users, or only teams. */
  only?: Subject['kind'];
  /** Subjects that are not offered, such as existing members. */
  exclude?: Subject[];
  label?: string;
  'aria-label'?: string;
  description?: ReactNode;
  error?: ReactNode;
  placeholder?: string;
  disabled?: boolean;
  style?: CSSProperties;
}

type ProjectMembers = Partial<Record<'users' | 'teams', { info: { name: string; displayName?: string } }[]>>;

/** Returns the subjects that the user can see, and for each kind whether those are all that exist. */
function useKnownSubjects(project: string | undefined) {
  const { user, team } = useSelf();
  const complete = {
    User: useCan({ verb: 'list', resource: USERS }).allowed,
    Team: useCan({ verb: 'list', resource: TEAMS }).allowed,
  };
  const users = useList(USERS, { enabled: complete.User }).items;
  const teams = useList(TEAMS, { enabled: complete.Team }).items;
  const { data: members } = useQuery({
    queryKey: ['subjects-of-project', project],
    queryFn: () => request<ProjectMembers>(apiPath(PROJECTS, { name: project, subresource: 'members' })),
    enabled: Boolean(project) && !(complete.User && complete.Team),
  });

  const known = (['User', 'Team'] as const).flatMap((kind): SubjectOption[] => {
    const own = kind === 'User' ? [user] : [team, ...(user?.teams ?? [])];
    const inProject = members?.[kind === 'User' ? 'users' : 'teams']?.map(({ info }) => info) ?? [];
    const listed = (kind === 'User' ? users : teams).map(({ metadata, spec }) => ({
      name: metadata.name,
      displayName: spec?.displayName,
    }));
    return [...own, ...inProject, ...listed].flatMap((entry) =>
      entry && entry.name !== '*' ? { kind, name: entry.name, displayName: entry.displayName } : [],
    );
  });

  return { known, complete };
}

/** A picker for one user or team. Those who may not list them get suggestions, and can type any other name. */
export function SubjectSelect({ value, onChange, project, only, exclude = [], ...input }: SubjectSelectProps) {
  const [search, setSearch] = useState<string>();
  const combobox = useCombobox({ onDropdownClose: () => setSearch(undefined) });
  const { known, complete } = useKnownSubjects(project);

  const excluded = new Set(exclude.map(subjectKey));
  const kinds = only ? [only] : (['User', 'Team'] as const);
  const options = kinds
    .flatMap((kind) => subjectOptions(known, kind, search ?? '', !complete[kind]))
    .filter((option) => !excluded.has(subjectKey(option)))
    .sort((a, b) => Number(a.typed ?? false) - Number(b.typed ?? false));

  const choose = (key: string) => {
    const option = options.find((other) => subjectKey(other) === key);
    if (option) onChange({ kind: option.kind, name: option.name });
    combobox.closeDropdown();
  };

  const Icon = (value?.kind ?? only) === 'Team' ? Users : User;
  return (
    <Combobox store={combobox} onOptionSubmit={choose}>
      <Combobox.Target withExpandedAttribute>
        <InputBase
          role="combobox"
          placeholder={only ? `Name of a ${only.toLowerCase()}` : 'Name of a user or team'}
          {...input}
          value={search ?? value?.name ?? ''}
          leftSection={<Icon size={14} aria-hidden />}
          rightSection={<Combobox.Chevron />}
          rightSectionPointerEvents="none"
          onChange={({ currentTarget }) => {
            setSearch(currentTarget.value);
            combobox.openDropdown();
            // The options for the new text have not been rendered yet.
            setTimeout(combobox.selectFirstOption);
          }}
          // Otherwise a search that matches nothing would submit the form with the previous value.
          onKeyDown={(event) => event.key === 'Enter' && search !== undefined && event.preventDefault()}
          onFocus={({ currentTarget }) => currentTarget.select()}
          onClick={() => combobox.openDropdown()}
          onBlur={() => combobox.closeDropdown()}
        />
      </Combobox.Target>
      <Combobox.Dropdown>
        <Combobox.Options mah={260} style={{ overflowY: 'auto' }} aria-label="Users and teams">
          {options.map((option) => (
            <Option key={subjectKey(option)} option={option} />
          ))}
          {options.length === 0 && <Combobox.Empty>{search ? 'Nothing matches' : 'Type a name'}</Combobox.Empty>}
        </Combobox.Options>
      </Combobox.Dropdown>
    </Combobox>
  );
}

function Option({ option }: { option: SubjectOption }) {
  const { kind, name, displayName, typed } = option;
  const Icon = kind === 'User' ? User : Users;
  return (
    <Combobox.Option value={subjectKey(option)}>
      <Group gap={8} wrap="nowrap">
        <Icon size={14} role="img" aria-label={kind} />
        <Text span truncate>
          {name}
        </Text>
        <Text span size="xs" ml="auto" truncate>
          {typed ? `${kind} with this name` : displayName}
        </Text>
      </Group>
    </Combobox.Option>
  );
}
