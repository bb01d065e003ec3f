import { ApiError } from '@/api/client';
import { sentence } from '@/lib/format';

/** Returns the field of the reset form that a server error is about, if any, with the message to show there. */
export function fieldError(error: unknown): { code?: string; password?: string } {
  if (!(error instanceof ApiError)) return {};
  const cause = error.causes.find(({ field }) => field === 'password');
  if (cause) return { password: `${sentence(cause.message.replace(/^Invalid value: /, ''))}.` };
  return error.code === 403
    ? { code: 'This code is invalid, was already used or has expired. Ask for a new one.' }
    : {};
}
