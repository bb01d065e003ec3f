#!/bin/bash
# Builds what a cluster without a registry needs to run vCluster: DIRECTORY/images, and the repository DIRECTORY/charts.
#
#   vcluster.sh DIRECTORY VERSION SOURCE SYNCER ETCD HELM KUBERNETES...
#
# SOURCE is the Go module of that vCluster version. Each KUBERNETES is a directory with one version's programs.
# The images have the names that the unmodified chart uses. For tests of upgrades, everything is also published as the
# next patch version.
set -euo pipefail
[ $# -ge 7 ] || { echo "usage: $0 DIRECTORY VERSION SOURCE SYNCER ETCD HELM KUBERNETES..." >&2; exit 1; }
out=$(realpath -m "$1") version=$2 chart=$3/chart syncer=$4 etcd=$5 helm=$6
shift 6
next=${version%.*}.$((${version##*.} + 1))
mkdir -p "$out"/{images,charts}
. "$(dirname "$0")/../examples/nodes/local/oci.sh"

for each in "$version" "$next"; do
  "$helm" package "$chart" --version "$each" --app-version "$each" --destination "$out/charts"
done
"$helm" repo index "$out/charts"

unpack busybox-static
# vCluster's embedded database is kine, which serves the etcd API on a socket. Using etcd itself saves a long build.
cat >"$work/kine" <<'EOF'
#!/bin/sh
exec /binaries/etcd --data-dir /data/etcd --log-level warn --listen-client-urls unix:///data/kine.sock \
  --advertise-client-urls unix:///data/kine.sock
EOF
# The chart's default Kubernetes version is not available prebuilt, so its tag is an alias of the first image.
aliases=("$("$helm" template "$chart" | grep -o 'ghcr.io/loft-sh/kubernetes:[^"]*')")
for kubernetes in "$@"; do
  tag=$("$kubernetes/kube-apiserver" --version | cut -d' ' -f2)
  add_busybox "$work/kubernetes-$tag"
  install -D -t "$work/kubernetes-$tag/kubernetes" "$kubernetes"/kube-{apiserver,controller-manager} \
    "$etcd" "$helm" "$work/kine"
  image "kubernetes-$tag" '["sh"]' "ghcr.io/loft-sh/kubernetes:$tag" "${aliases[@]}"
  aliases=()
done

root=$work/vcluster
add_busybox "$root"
add_program "$root" "$syncer" /vcluster
# The prebuilt Kubernetes programs run in this image and need the dynamic loader, which comes with any program.
add_program "$root" /usr/bin/env /usr/bin/env
install -d -m 1777 "$root/tmp"
image vcluster '["/vcluster","start"]' ghcr.io/loft-sh/vcluster-oss:{"$version","$next"}
