import { ActionIcon, Button, Menu, Tooltip, type ButtonProps } from '@mantine/core';
import { Ellipsis, type LucideIcon } from 'lucide-react';
import { useState, type ReactNode } from 'react';
import { useCan, type Action } from '@/api/session';
import { notifyError } from './notify';

interface ActionProps {
  /** The permission that the action needs. Without it, the control is disabled and says why. */
  requires?: Action;
  /** Another reason why the action is not possible now. */
  disabledReason?: string | false;
  icon?: LucideIcon;
  /** If it returns a promise, a failure is shown as a notification. */
  onClick?: () => unknown;
  children: ReactNode;
}

function useAction({ requires, disabledReason, onClick }: Omit<ActionProps, 'children'>) {
  const permission = useCan(requires);
  const [pending, setPending] = useState(false);

  const disabled = !permission.allowed || Boolean(disabledReason);
  const run = (event: { preventDefault: () => void }) => {
    if (disabled) return event.preventDefault();
    const result = onClick?.();
    if (!(result instanceof Promise)) return;

    setPending(true);
    result.catch((error) => notifyError('The action failed', error)).finally(() => setPending(false));
  };

  // A natively disabled control gets neither focus nor hover, so the user could not read the reason.
  const props = { 'data-disabled': disabled || undefined, 'aria-disabled': disabled || undefined, onClick: run };
  return { props, pending, disabled, reason: permission.reason || disabledReason };
}

/** A button that is disabled, with the reason, if the user may not take its action. */
export function ActionButton(all: ActionProps & ButtonProps & { type?: 'submit' }) {
  const { requires, disabledReason, onClick, icon: Icon, ...button } = all;
  const { props, pending, reason } = useAction({ requires, disabledReason, onClick });
  return (
    <Tooltip label={reason} disabled={!reason}>
      <Button leftSection={Icon && <Icon size={14} />} {...button} loading={pending || button.loading} {...props} />
    </Tooltip>
  );
}

/** A menu item that is disabled, with the reason, if the user may not take its action. */
export function ActionMenuItem({ icon: Icon, danger, children, ...action }: ActionProps & { danger?: boolean }) {
  const { props, disabled, reason } = useAction(action);
  return (
    <Tooltip label={reason} disabled={!reason} position="left">
      <Menu.Item
        leftSection={Icon && <Icon size={14} />}
        c={danger && !disabled ? 'var(--danger)' : undefined}
        closeMenuOnClick={!disabled}
        opacity={disabled ? 0.5 : undefined}
        aria-disabled={props['aria-disabled']}
        onClick={props.onClick}
      >
        {children}
      </Menu.Item>
    </Tooltip>
  );
}

/** A button with three dots that opens a menu. Its items are rendered, and their permissions reviewed, only then. */
export function MoreMenu({ label, bordered, children }: { label: string; bordered?: boolean; children: ReactNode }) {
  return (
    <Menu>
      <Menu.Target>
        <ActionIcon aria-label={label} variant={bordered ? 'default' : 'subtle'} size={bordered ? 32 : 26}>
          <Ellipsis size={16} />
        </ActionIcon>
      </Menu.Target>
      <Menu.Dropdown miw={180}>{children}</Menu.Dropdown>
    </Menu>
  );
}
