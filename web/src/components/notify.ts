import { notifications } from '@mantine/notifications';
import { ApiError } from '@/api/client';
import { sentence } from '@/lib/format';

export function notifySuccess(message: string): void {
  notifications.show({ message, color: 'teal', role: 'status' });
}

/** Shows what the server warns of, until the user closes it. */
export function notifyWarning(message: string): void {
  notifications.show({ id: message, title: 'Warning', message, color: 'yellow', role: 'status', autoClose: false });
}

/** Shows a failure. `title` says what failed, such as "Could not wake demo". */
export function notifyError(title: string, error: unknown): void {
  notifications.show({ title, message: sentence(ApiError.from(error).message), color: 'red', autoClose: 15_000 });
}
