import { expect, test } from 'vitest';
import { decodeFrame, inputFrame, resizeFrame } from './protocol';

const message = (channel: number, body: string) => new Uint8Array([channel, ...new TextEncoder().encode(body)]).buffer;

test('frames start with their channel', () => {
  expect([...inputFrame('é')]).toEqual([0, 0xc3, 0xa9]);
  expect(new TextDecoder().decode(resizeFrame(80, 24))).toBe('\u0004{"Width":80,"Height":24}');
  expect(decodeFrame(message(1, 'a'))).toEqual({ output: new Uint8Array([97]) });
});

test.each([['text'], [new ArrayBuffer(0)], [message(1, '')], [message(255, 'x')]])('%j is ignored', (data) => {
  expect(decodeFrame(data)).toBeUndefined();
});

test.each([
  ['{"status":"Success"}', true, 'The shell exited with code 0.'],
  ['{"details":{"causes":[{"reason":"ExitCode","message":"130"}]}}', false, 'The shell exited with code 130.'],
  ['{"message":"cmd wait: sh: exit status 3"}', false, 'The shell exited with code 3.'],
  ['{"message":"no such file"}', false, 'no such file'],
  ['{"message":{},"details":{"causes":7}}', false, 'The shell failed.'],
  ['null', false, 'The shell failed.'],
  ['not JSON', false, 'not JSON'],
])('the status %s ends the session', (status, ok, text) => {
  expect(decodeFrame(message(3, status))).toEqual({ ending: { ok, message: text } });
});
