#!/bin/bash
# Starts the local installation in HANSE_HOME, and adds the provider `local` and the template `production` to it.
#
#   setup.sh TOOLS [FLAG...]
#
# TOOLS is the directory that install.sh has filled, and the flags are for `hanse up`. It needs root, and hanse, kubectl
# and tofu on PATH. `cargo xtask up --real-nodes` provides these programs and runs it.
set -euo pipefail
[ $# -ge 1 ] || { echo "usage: $0 TOOLS [FLAG...]" >&2; exit 1; }
here=$(dirname "$(realpath "$0")")
tools=$(realpath "$1")
nodes=$(realpath -m "$HANSE_HOME/nodes")
hash hanse kubectl tofu
# It would select another installation.
unset HANSE_SERVER

[ -e "$HANSE_HOME/installation.toml" ] || hanse up --no-tenant "${@:2}"
# `hanse up` and `hanse down` use this directory to start and stop the nodes.
install -D -t "$nodes" "$here/local-node.sh"
ln -sfn "$tools" "$nodes/tools"
# The module creates namespaces and mounts, which the sandbox of providers forbids.
for config in "$HANSE_HOME"/regions/*/server.toml; do
  if ! grep -qxF '[isolation.providers.local]' "$config"; then
    hanse down
    printf '\n[isolation.providers.local]\nunconfined = true\n' >>"$config"
  fi
done
hanse up --no-tenant "${@:2}"

provider=$(<"$here/provider.yaml")
provider=${provider//'$NODES'/"$nodes"}
module=$(sed '2,$s/^/        /' "$here/main.tf")
export KUBECONFIG=$nodes/kubeconfig
hanse connect --management --no-key
kubectl apply -f - -f "$here/template.yaml" <<<"${provider/'$MODULE'/"$module"}"
hanse project update default --allow-node-types 'local.*'
