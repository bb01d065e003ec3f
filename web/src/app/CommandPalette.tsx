import { Group, Kbd, Modal, Stack, Text, useComputedColorScheme, useMantineColorScheme } from '@mantine/core';
import { useWindowEvent } from '@mantine/hooks';
import { Spotlight } from '@mantine/spotlight';
import {
  Boxes,
  CircleUser,
  FolderKanban,
  Keyboard,
  LayoutTemplate,
  Plus,
  Search,
  Server,
  SquareDashed,
  SunMoon,
  User,
  type LucideIcon,
} from 'lucide-react';
import { useEffect, useMemo, useRef, useState } from 'react';
import { useList } from '@/api/live';
import { CLUSTERS, PROJECTS, SPACES, TEMPLATES, TENANTS, USERS, type KubeObject } from '@/api/resources';
import { openDialog } from '@/components/dialogHost';
import { isPlainKeyPress } from '@/lib/keyboard';
import { useGo } from '@/lib/navigation';
import { paths } from '@/lib/paths';
import { projectOf, tenantState } from '@/lib/tenant';
import { NAVIGATION } from './routes';

const MAX_RESULTS = 12;
const RESULTS_ID = 'palette-results';
/** Longest pause between `g` and the key of a page. */
const SEQUENCE_MS = 1500;
const PAGES = NAVIGATION.flatMap((group) => group.items);

interface Entry {
  label: string;
  detail: string;
  icon: LucideIcon;
  /** A path to open, or a function to call. */
  run: string | (() => void);
}

/** Returns the entries that contain every word, with those first whose label starts with the query. */
function search(entries: Entry[], query: string): Entry[] {
  const needle = query.trim().toLowerCase();
  const words = needle.split(/\s+/);
  const found = entries.filter((entry) =>
    words.every((word) => `${entry.label} ${entry.detail}`.toLowerCase().includes(word)),
  );
  const rank = ({ label }: Entry) => (label.toLowerCase().startsWith(needle) ? 0 : 1);
  return found.sort((a, b) => rank(a) - rank(b)).slice(0, MAX_RESULTS);
}

/** Returns an entry for each object that the user can see. They are requested only while the palette is open. */
function useObjectEntries(enabled: boolean): Entry[] {
  const tenants = useList(TENANTS, { enabled }).items;
  const spaces = useList(SPACES, { enabled }).items;
  const projects = useList(PROJECTS, { enabled }).items;
  const templates = useList(TEMPLATES, { enabled }).items;
  const clusters = useList(CLUSTERS, { enabled }).items;
  const users = useList(USERS, { enabled }).items;

  return useMemo(() => {
    const named = (items: KubeObject[], detail: string, icon: LucideIcon, path: (name: string) => string) =>
      items.map(({ metadata }) => ({ label: metadata.name, detail, icon, run: path(metadata.name) }));
    return [
      ...named(projects, 'Project', FolderKanban, paths.project),
      ...tenants.map((tenant) => ({
        label: tenant.metadata.name,
        detail: `Tenant cluster in ${projectOf(tenant)} · ${tenantState(tenant)}`,
        icon: Boxes,
        run: paths.tenant(projectOf(tenant), tenant.metadata.name),
      })),
      ...spaces.map((space) => ({
        label: space.metadata.name,
        detail: `Space in ${projectOf(space)} · ${tenantState(space)}`,
        icon: SquareDashed,
        run: paths.space(projectOf(space), space.metadata.name),
      })),
      ...named(templates, 'Template', LayoutTemplate, paths.template),
      ...named(clusters, 'Connected cluster', Server, paths.cluster),
      ...named(users, 'User', User, paths.user),
    ];
  }, [tenants, spaces, projects, templates, clusters, users]);
}

/** The command palette, and the keyboard shortcuts that work on every page. */
export default function CommandPalette() {
  const go = useGo();
  const [opened, setOpened] = useState(false);
  const [query, setQuery] = useState('');
  const { setColorScheme } = useMantineColorScheme();
  const otherScheme = useComputedColorScheme() === 'dark' ? 'light' : 'dark';
  const objects = useObjectEntries(opened);
  useShortcuts(go);

  const commands: Entry[] = [
    { label: 'Create a tenant cluster', detail: 'Action', icon: Plus, run: paths.newTenant() },
    ...PAGES.map(({ label, icon, to }) => ({ label, detail: 'Page', icon, run: to })),
    { label: 'Profile', detail: 'Page', icon: CircleUser, run: '/profile' },
    {
      label: `Switch to the ${otherScheme} theme`,
      detail: 'Action',
      icon: SunMoon,
      run: () => setColorScheme(otherScheme),
    },
    { label: 'Keyboard shortcuts', detail: 'Help', icon: Keyboard, run: showShortcuts },
  ];
  const results = search([...commands, ...objects], query);

  useEffect(() => {
    // Spotlight selects the first result after a key press, but not when the objects arrive later.
    const list = query ? document.getElementById(RESULTS_ID) : null;
    if (!list?.querySelector('[data-selected]')) {
      list?.querySelector('[data-action]')?.setAttribute('data-selected', 'true');
    }
  });

  return (
    <Spotlight.Root
      query={query}
      onQueryChange={setQuery}
      onSpotlightOpen={() => setOpened(true)}
      onSpotlightClose={() => setOpened(false)}
      tagsToIgnore={[]}
      attributes={{ content: { 'aria-label': 'Command palette' } }}
    >
      <Spotlight.Search
        size="md"
        aria-label="Search"
        placeholder="Search pages, tenant clusters, projects…"
        leftSection={<Search size={16} />}
      />
      <Spotlight.ActionsList id={RESULTS_ID}>
        {results.map(({ label, detail, icon: Icon, run }) => (
          <Spotlight.Action
            key={`${label}/${detail}`}
            label={label}
            leftSection={<Icon size={16} />}
            rightSection={<Text size="xs">{detail}</Text>}
            dimmedSections={false}
            onClick={() => (typeof run === 'string' ? go(run) : run())}
          />
        ))}
        {results.length === 0 && <Spotlight.Empty>Nothing matches.</Spotlight.Empty>}
      </Spotlight.ActionsList>
    </Spotlight.Root>
  );
}

function useShortcuts(go: (to: string) => void): void {
  const sequenceStart = useRef(-Infinity);
  const onKeyDown = (event: KeyboardEvent) => {
    if (!isPlainKeyPress(event)) return;
    const inSequence = event.timeStamp - sequenceStart.current < SEQUENCE_MS;
    const page = inSequence ? PAGES.find(({ key }) => key === event.key) : undefined;
    sequenceStart.current = event.key === 'g' ? event.timeStamp : -Infinity;
    if (event.key === '?') showShortcuts();
    if (!page) return;
    // Tables have shortcuts with the same letters.
    event.preventDefault();
    go(page.to);
  };
  useWindowEvent('keydown', onKeyDown, { capture: true });
}

const SHORTCUTS: [keys: string[], description: string][] = [
  [['Ctrl', 'K'], 'Open the command palette'],
  [['/'], 'Search the table'],
  [['j'], 'Next row'],
  [['k'], 'Previous row'],
  [['x'], 'Select the row'],
  [['Enter'], 'Open the row'],
  ...PAGES.flatMap(({ key, label }): [string[], string][] => (key ? [[['g', key], `Go to ${label}`]] : [])),
];

function showShortcuts(): void {
  openDialog((close) => (
    <Modal opened onClose={close} title="Keyboard shortcuts">
      <Stack gap={8}>
        {SHORTCUTS.map(([keys, description]) => (
          <Group key={description} gap={4}>
            <Text flex={1}>{description}</Text>
            {keys.map((key) => (
              <Kbd key={key}>{key}</Kbd>
            ))}
          </Group>
        ))}
      </Stack>
    </Modal>
  ));
}
