/** Returns true if a key press may trigger a shortcut: it has no modifier, and no field, menu or dialog takes it. */
export function isPlainKeyPress(event: KeyboardEvent): boolean {
  if (event.ctrlKey || event.metaKey || event.altKey || event.defaultPrevented) return false;
  const consumers = 'input:not([type=checkbox]), textarea, select, [contenteditable=true], [role=menu], [role=dialog]';
  return !(event.target instanceof Element && event.target.closest(consumers));
}
