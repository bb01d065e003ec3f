import { expect, test } from 'vitest';
import { destination, providerUrl } from './destination';

test.each([
  ['/tenants', '/ui/tenants'],
  ['/tenants/a/b/logs?q=a+b&up=../..', '/ui/tenants/a/b/logs?q=a+b&up=../..'],
  ['/audit?q=é \\', '/ui/audit?q=%C3%A9%20%5C'],
  ['/tenants#code=secret', '/ui/tenants'],
])('%s is a page to return to', (next, expected) => {
  expect(destination(next)).toBe(expected);
});

test.each([
  undefined,
  '',
  'https://evil.example/',
  'javascript:alert(1)',
  '@evil.example',
  '//evil.example',
  '/\\evil.example',
  '/..//evil.example',
  '/../kubernetes/cluster/eu',
  '/%2e%2E/auth/corp/login?cli=true',
  '/.\t./login',
  '/..\\login',
  '/assets/index.js',
  '/sign-in?next=/sign-in',
  '/x/../reset-password',
])('%j leads to the overview', (next) => {
  expect(destination(next)).toBe('/ui/');
});

test.each([
  ['/ui/tenants?q=a&b', '/ui/tenants?q=a&b'],
  [`/ui/tenants?q=${'a'.repeat(1024)}`, '/ui/tenants'],
  [`/ui/${'a'.repeat(1024)}`, '/ui/'],
])('a login at a provider starts at the external URL, with a path that fits (%#)', (page, expected) => {
  const url = new URL(providerUrl('https://hanse.example/login', '/auth/corp/login', page));
  expect(url.origin + url.pathname).toBe('https://hanse.example/auth/corp/login');
  expect([...url.searchParams]).toEqual([['ui', expected]]);
});
