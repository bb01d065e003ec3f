#!/bin/bash
# Writes the images of the `pod` runtime to DIRECTORY/images, with upstream's names and paths, and DIRECTORY/busybox.
#
#   control-plane.sh DIRECTORY KUBERNETES...
#
# Each KUBERNETES is a directory with one version's programs.
set -euo pipefail
out=$(realpath -m "$1")
umask 022
mkdir -p "$out/images"
. "$(dirname "$0")/../examples/nodes/local/oci.sh"

unpack busybox-static
install -t "$out" "$(program busybox)"
for kubernetes in "${@:2}"; do
  tag=$("$kubernetes/kube-apiserver" --version | cut -d' ' -f2)
  for name in kube-{apiserver,controller-manager,scheduler}; do
    add_program "$work/$name-$tag" "$kubernetes/$name" "/usr/local/bin/$name"
    # The prebuilt programs need the dynamic loader, which comes with any other program.
    add_program "$work/$name-$tag" /usr/bin/env /usr/bin/env
    image "$name-$tag" null "registry.k8s.io/$name:$tag"
  done
done
