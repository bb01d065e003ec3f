import { Kbd, Menu, UnstyledButton, useMantineColorScheme } from '@mantine/core';
import { spotlight } from '@mantine/spotlight';
import { Link, useLocation } from '@tanstack/react-router';
import { Check, ChevronsUpDown, CircleUser, LogOut, Monitor, Moon, Search, Sun } from 'lucide-react';
import { signOut, useCan, useSelf } from '@/api/session';
import { Logo } from '@/components/Logo';
import { notifyError } from '@/components/notify';
import { useGo } from '@/lib/navigation';
import { ConnectionIndicator, type Status } from './ConnectionStatus';
import { NAVIGATION, type NavigationItem } from './routes';
import classes from './Shell.module.css';

export function Sidebar({ status, onNavigate }: { status: Status; onNavigate: () => void }) {
  return (
    <aside className={classes.sidebar} aria-label="Sidebar">
      <Link to="/" className={classes.brand}>
        <Logo size={24} />
        Hanse
      </Link>
      <UnstyledButton className={classes.search} onClick={spotlight.open}>
        <Search size={14} aria-hidden />
        <span>Jump to…</span>
        <Kbd size="xs">{navigator.userAgent.includes('Mac') ? '⌘K' : 'Ctrl K'}</Kbd>
      </UnstyledButton>
      <nav aria-label="Main" className={classes.navigation}>
        {NAVIGATION.map(({ title, items }) => (
          <div key={title ?? ''} className={classes.group}>
            {title && <div className={classes.groupTitle}>{title}</div>}
            {items.map((item) => (
              <NavigationLink key={item.to} item={item} onNavigate={onNavigate} />
            ))}
          </div>
        ))}
      </nav>
      <ConnectionIndicator status={status} />
      <AccountMenu />
    </aside>
  );
}

function NavigationLink({ item, onNavigate }: { item: NavigationItem; onNavigate: () => void }) {
  const active = useLocation({ select: ({ pathname }) => pathname === item.to || pathname.startsWith(`${item.to}/`) });
  const { unrestricted } = useSelf();
  if (!useCan(item.requires).allowed || (item.administrators && !unrestricted)) return null;
  return (
    <Link to={item.to} className={classes.link} data-active={active || undefined} onClick={onNavigate}>
      <item.icon size={16} aria-hidden />
      {item.label}
    </Link>
  );
}

const THEMES = [
  ['light', 'Light', Sun],
  ['dark', 'Dark', Moon],
  ['auto', 'System', Monitor],
] as const;

function AccountMenu() {
  const { user, team, subject } = useSelf();
  const { colorScheme, setColorScheme } = useMantineColorScheme();
  const go = useGo();

  const name = user?.displayName || team?.displayName || user?.name || team?.name || subject;
  return (
    <Menu position="top-start" width="target">
      <Menu.Target>
        <UnstyledButton className={classes.account} aria-label={`Account: ${name}`}>
          <span className={classes.avatar} data-initial={[...name][0]?.toUpperCase()} />
          <span className={classes.accountName}>{name}</span>
          <ChevronsUpDown size={14} aria-hidden />
        </UnstyledButton>
      </Menu.Target>
      <Menu.Dropdown>
        <Menu.Item leftSection={<CircleUser size={14} />} onClick={() => go('/profile')}>
          Profile
        </Menu.Item>
        <Menu.Divider />
        {THEMES.map(([scheme, label, Icon]) => (
          <Menu.Item
            key={scheme}
            leftSection={<Icon size={14} />}
            rightSection={scheme === colorScheme && <Check size={14} aria-label="selected" />}
            onClick={() => setColorScheme(scheme)}
          >
            {label} theme
          </Menu.Item>
        ))}
        <Menu.Divider />
        <Menu.Item
          leftSection={<LogOut size={14} />}
          onClick={() => signOut().catch((error) => notifyError('Could not sign out', error))}
        >
          Sign out
        </Menu.Item>
      </Menu.Dropdown>
    </Menu>
  );
}
