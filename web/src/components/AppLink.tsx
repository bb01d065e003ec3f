import { Anchor, Button, type AnchorProps, type ButtonProps } from '@mantine/core';
import { Link } from '@tanstack/react-router';
import type { ComponentProps, ReactNode } from 'react';

/** An unstyled link to a path below /ui, which may include search parameters. */
export function PlainLink({ to, ...props }: Omit<ComponentProps<'a'>, 'href'> & { to: string }) {
  const [path = '', search] = to.split('?');
  const params = Object.fromEntries(new URLSearchParams(search));
  return <Link to={path} search={params} activeOptions={{ exact: true, includeSearch: false }} {...props} />;
}

/** A text link to a path below /ui. Inside a sentence, pass `underline="always"`. */
export function AppLink(props: AnchorProps & { to: string; children: ReactNode }) {
  return <Anchor component={PlainLink} {...props} />;
}

/** A link that looks like a button. */
export function LinkButton(props: ButtonProps & { to: string }) {
  return <Button component={PlainLink} {...props} />;
}
