import { useSearchParams } from '@/lib/navigation';
import { formatReference, type Reference } from './kinds';
import { LOG_PARAMS } from './logs/LogViewer';

const CLEARED = Object.fromEntries(
  ['create', 'object', 'view', 'container', 'previous', ...LOG_PARAMS].map((name) => [name, '']),
);

/** Returns functions that open and close the drawer of an object, which is part of the URL. */
export function useDrawer() {
  const [, update] = useSearchParams();
  return {
    open: (reference: Reference, view?: string) =>
      update({ ...CLEARED, object: formatReference(reference), view }, { push: true }),
    close: () => update(CLEARED),
  };
}
