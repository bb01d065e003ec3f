import { useRouter } from '@tanstack/react-router';
import { Suspense, useEffect, type ReactNode } from 'react';
import { Store, useStore } from '@/lib/store';

const dialogs = new Store<{ id: number; content: ReactNode }[]>([]);
let nextId = 0;

/**
 * Shows a dialog until it calls `close` or the user leaves the page. Unlike a dialog that its trigger renders, it
 * survives when a menu closes or a table row scrolls away.
 */
export function openDialog(render: (close: () => void) => ReactNode): void {
  const id = nextId++;
  const trigger = document.activeElement;
  const close = () => {
    dialogs.set(dialogs.get().filter((dialog) => dialog.id !== id));
    if (trigger instanceof HTMLElement) trigger.focus();
  };
  dialogs.set([...dialogs.get(), { id, content: render(close) }]);
}

export function DialogHost() {
  const router = useRouter();
  useEffect(() => router.subscribe('onBeforeNavigate', ({ pathChanged }) => pathChanged && dialogs.set([])), [router]);
  return useStore(dialogs).map(({ id, content }) => <Suspense key={id}>{content}</Suspense>);
}
