# Runs one tier of the browser tests. Usage: run.sh default|slow [ARGUMENTS OF PLAYWRIGHT]
set -eu
tier=$1
shift

# Playwright would start the installation before it notices that a filter matches nothing.
if [ $# -gt 0 ] && ! HANSE_WEB_TIER=$tier playwright test --list "$@" >/dev/null 2>&1; then
  listing=$(playwright test --list "$@" 2>&1) || { echo "$listing" >&2; exit 1; }
  echo "No test of the $tier tier matches \"$*\". Running those of the other tier."
  tier=
fi
HANSE_WEB_TIER=$tier exec playwright test "$@"
