import { createTheme, type CSSVariablesResolver } from '@mantine/core';

const input = { defaultProps: { size: 'sm' } };
const overlay = { backgroundOpacity: 0.45 };
const closeButtonProps = { 'aria-label': 'Close' };

/** Mantine's theme. Components are configured by name, so that importing the theme does not bundle all of them. */
export const theme = createTheme({
  fontFamily: "'Inter Variable', system-ui, sans-serif",
  fontFamilyMonospace: "'JetBrains Mono Variable', ui-monospace, monospace",
  fontSizes: { xs: '0.75rem', sm: '0.8125rem', md: '0.875rem', lg: '1rem', xl: '1.25rem' },
  headings: {
    fontWeight: '600',
    sizes: { h1: { fontSize: '1.25rem' }, h2: { fontSize: '0.875rem' }, h3: { fontSize: '0.8125rem' } },
  },
  defaultRadius: 6,
  respectReducedMotion: true,
  primaryColor: 'brand',
  // White text has a contrast of 4.5:1 on this shade of both the brand color and red.
  primaryShade: 8,
  colors: {
    brand: [
      '#eef3ff',
      '#dde6fe',
      '#bfd0fd',
      '#a3bbfb',
      '#8aa9f9',
      '#6b90f3',
      '#5079ea',
      '#3f6ae4',
      '#2f5bdc',
      '#2449b8',
    ],
    dark: [
      '#e4e7ec',
      '#c3c8d2',
      '#9ba3b1',
      '#7c8594',
      '#363c47',
      '#272c35',
      '#1c2027',
      '#15181d',
      '#101216',
      '#0b0d10',
    ],
  },
  components: {
    Text: { defaultProps: { size: 'sm' } },
    Anchor: { defaultProps: { inherit: true } },
    Button: { defaultProps: { size: 'sm' } },
    Checkbox: input,
    Switch: input,
    ActionIcon: { defaultProps: { variant: 'subtle', color: 'gray' } },
    Tooltip: {
      defaultProps: { multiline: true, maw: 380, fz: 'xs', events: { hover: true, focus: true, touch: true } },
    },
    Menu: { defaultProps: { shadow: 'md', position: 'bottom-end', withInitialFocusPlaceholder: false } },
    Modal: { defaultProps: { overlayProps: overlay, closeButtonProps, radius: 10 } },
    Drawer: { defaultProps: { overlayProps: overlay, closeButtonProps, position: 'right' } },
    Notification: { defaultProps: { closeButtonProps, withBorder: true } },
    Select: { defaultProps: { allowDeselect: false, checkIconPosition: 'right' } },
    InputWrapper: { defaultProps: { inputWrapperOrder: ['label', 'input', 'error', 'description'] } },
  },
});

/** Overrides of Mantine's colors that do not reach the contrast of WCAG 2.2 AA. */
export const cssVariables: CSSVariablesResolver = () => {
  const shared = {
    '--mantine-color-body': 'var(--surface)',
    '--mantine-color-text': 'var(--text)',
    '--mantine-color-dimmed': 'var(--text-muted)',
    '--mantine-color-error': 'var(--danger)',
    '--mantine-color-red-text': 'var(--danger)',
    '--mantine-color-anchor': 'var(--info)',
    '--mantine-color-placeholder': 'var(--text-muted)',
    '--mantine-color-default-border': 'var(--border-strong)',
  };
  return { variables: {}, light: shared, dark: shared };
};
