#!/bin/bash
# Checks the current tenant cluster, after `issue.sh` has run in the working directory.
#
#   check.sh accepted|rejected COMMAND...
#
# The first argument says what its API server must do with the saved credentials. COMMAND is a `kubectl port-forward`
# to that API server, because the gateway has its own rules. The pod `web` must have `node-probe`.
set -euo pipefail
shopt -s inherit_errexit

# A vCluster may treat the holder of an unknown token as anonymous.
declare -A statuses=([accepted]=200 [rejected]='40[13]')
old_status=${statuses[$1]}
port_forward=("${@:2}")

# expect WHAT PATTERN TEXT
expect() { [[ $3 =~ ^$2 ]] || { echo "error: expected /$2/ for $1, but got: $3" >&2 && return 1; }; }

# Prints the status of a request with these arguments of curl. kubectl may exit after one connection.
status_with() (
  exec 3< <(exec "${port_forward[@]}" --address 127.0.0.1)
  forwarder=$!
  trap 'kill $forwarder 2>/dev/null || true' EXIT
  read -r _forwarding _from address _target <&3
  curl -sS --insecure --noproxy '*' --max-time 30 -o /dev/null -w '%{http_code}' "$@" "https://$address/api/v1/secrets"
)

# secret NAME KEY
secret() { kubectl get secret "$1" -o "jsonpath={.data.$2}" | base64 -d; }

expect 'the saved token' "$old_status" "$(status_with --oauth2-bearer "$(<old.token)")"
expect 'the saved token of a Secret' "$old_status" "$(status_with --oauth2-bearer "$(<legacy.token)")"
expect 'the saved certificate' "$old_status" "$(status_with --cert old.crt --key old.key)"

expect 'the current token of that Secret' 200 "$(status_with --oauth2-bearer "$(secret legacy token)")"
expect 'the value of a Secret' marker "$(secret kept value)"
expect 'the pod' '200 OK' "$(kubectl exec web -- sh -c 'node-probe get https://$KUBERNETES_SERVICE_HOST/api')"
