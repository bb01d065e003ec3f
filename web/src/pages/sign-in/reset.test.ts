import { expect, test } from 'vitest';
import { ApiError } from '@/api/client';
import { fieldError } from './reset';

test.each([
  [
    new ApiError(422, 'invalid', [{ field: 'password', message: 'Invalid value: must be longer' }]),
    { password: 'Must be longer.' },
  ],
  [new ApiError(403, 'the reset code is invalid'), { code: expect.stringContaining('Ask for a new one') }],
  [new ApiError(429, 'too many requests'), {}],
  [new ApiError(0, 'unreachable'), {}],
  [null, {}],
])('%s is shown at its field, if it has one', (error, expected) => {
  expect(fieldError(error)).toEqual(expected);
});
