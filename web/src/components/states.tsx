import { Center, Loader, Text } from '@mantine/core';
import { CircleAlert, CircleCheck, Info, Lock, SearchX, TriangleAlert, type LucideIcon } from 'lucide-react';
import type { ReactNode } from 'react';
import { ApiError } from '@/api/client';
import { sentence } from '@/lib/format';
import type { Tone } from './Badge';
import classes from './components.module.css';
import { Prose } from './Prose';

/** A spinner that appears only if loading takes noticeably long. */
export function Loading() {
  return (
    <Center p={48} aria-busy className={classes.delayed}>
      <Loader size="sm" color="gray" role="progressbar" aria-label="Loading" />
    </Center>
  );
}

interface EmptyStateProps {
  icon?: LucideIcon;
  title: string;
  /** What this is, and the next step. */
  children?: ReactNode;
  action?: ReactNode;
}

export function EmptyState({ icon: Icon, title, children, action }: EmptyStateProps) {
  return (
    <div className={classes.empty}>
      {Icon && (
        <div className={classes.emptyIcon}>
          <Icon size={20} aria-hidden />
        </div>
      )}
      <Text fw={600} size="md">
        {title}
      </Text>
      {children && <div className={classes.emptyText}>{children}</div>}
      {action && <div className={classes.emptyAction}>{action}</div>}
    </div>
  );
}

/** Takes the place of content that could not be loaded. */
export function ErrorState({ error }: { error: unknown }) {
  const { code, message } = ApiError.from(error);
  if (code === 403) {
    return (
      <EmptyState icon={Lock} title="You do not have access to this">
        {sentence(message).replace(/\.?$/, '.')} Ask an administrator if you need it.
      </EmptyState>
    );
  }
  const [icon, title] = code === 404 ? [SearchX, 'Not found'] : [TriangleAlert, 'This could not be loaded'];
  return (
    <EmptyState icon={icon} title={title}>
      {sentence(message)}
    </EmptyState>
  );
}

const NOTICE_ICONS = { success: CircleCheck, warning: TriangleAlert, danger: CircleAlert, info: Info, neutral: Info };

interface NoticeProps {
  tone?: Tone;
  icon?: LucideIcon;
  title?: string;
  action?: ReactNode;
  children?: ReactNode;
}

/** A message within a page or a form. Use it instead of Mantine's alert. */
export function Notice({ tone = 'info', icon, title, action, children }: NoticeProps) {
  const Icon = icon ?? NOTICE_ICONS[tone];
  return (
    <div className={classes.notice} data-tone={tone} role={tone === 'danger' ? 'alert' : undefined}>
      <Icon size={16} aria-hidden />
      <div className={classes.noticeText}>
        {title && <strong>{title}</strong>}
        <Prose text={children} />
      </div>
      {action}
    </div>
  );
}

/** Shows the error of an action, if there is one. */
export function ErrorNotice({ error }: { error: unknown }) {
  return error ? <Notice tone="danger">{sentence(ApiError.from(error).message)}</Notice> : null;
}
