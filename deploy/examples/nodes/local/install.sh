#!/bin/bash
# Fills a directory with what local-node.sh needs. It unpacks Debian packages there, and installs nothing.
#
#   install.sh DIRECTORY KUBERNETES [PROGRAM...]
#
# KUBERNETES is a directory with kubelet and kube-proxy. Each PROGRAM is added to the image localhost/busybox:local.
# The node reaches no registry, so it runs only the OCI archives in DIRECTORY/images.
set -euo pipefail
[ $# -ge 2 ] || { echo "usage: $0 DIRECTORY KUBERNETES [PROGRAM...]" >&2; exit 1; }
out=$(realpath -m "$1")
kubernetes=$(realpath "$2")
shift 2
mkdir -p "$out"/{bin,cni,images}
work=$(mktemp -d -p "$out")
trap 'rm -rf "$work"' EXIT
unpacked=$work/unpacked
architecture=$(dpkg --print-architecture)

# Copies a program to a path in a root file system, together with the libraries that it loads.
add_program() {
  local root=$1 program=$2 path=$3 libraries library
  install -D "$program" "$root$path"
  # ldd fails for a static program.
  libraries=$(LD_LIBRARY_PATH=$(printf %s: "$unpacked"{,/usr}/lib/*-linux-gnu)/usr/lib ldd "$program" 2>/dev/null) ||
    return 0
  if grep 'not found' <<<"$libraries" >&2; then exit 1; fi
  for library in $(awk '$2 == "=>" { print $3 }' <<<"$libraries"); do install -D -t "$root/usr/lib" "$library"; done
  for library in $(awk '$1 ~ /^\// { print $1 }' <<<"$libraries"); do install -D "$library" "$root$library"; done
}

# Stores standard input in the current image, and prints the fields of its descriptor.
blob() {
  local digest
  cat >"$work/blob"
  digest=$(sha256sum "$work/blob" | cut -d' ' -f1)
  printf '"mediaType":"application/vnd.oci.image.%s","digest":"sha256:%s","size":%s' \
    "$1" "$digest" "$(stat -c %s "$work/blob")"
  mv "$work/blob" "$work/oci/blobs/sha256/$digest"
}

# Writes the image localhost/NAME:local, whose only layer is the directory NAME, and whose command is a JSON array.
image() {
  local name=$1 command=$2 layer config manifest
  rm -rf "$work/oci"
  mkdir -p "$work/oci/blobs/sha256"
  layer=$(tar -C "$work/$name" --owner=0 --group=0 -c . | blob layer.v1.tar)
  config=$(printf '{"architecture":"%s","os":"linux","config":%s,"rootfs":{"type":"layers","diff_ids":["%s"]}}' \
    "$architecture" "{\"Env\":[\"PATH=/bin\"],\"Cmd\":$command}" "$(grep -o 'sha256:[0-9a-f]*' <<<"$layer")" |
    blob config.v1+json)
  manifest=$(printf '{"schemaVersion":2,"config":{%s},"layers":[{%s}]}' "$config" "$layer" | blob manifest.v1+json)
  printf '{"schemaVersion":2,"manifests":[{%s,"annotations":{"io.containerd.image.name":"%s"}}]}' \
    "$manifest" "localhost/$name:local" >"$work/oci/index.json"
  echo '{"imageLayoutVersion":"1.0.0"}' >"$work/oci/oci-layout"
  tar -C "$work/oci" -cf "$out/images/$name.tar" oci-layout index.json blobs
}

(cd "$work" && apt-get download containerd runc containernetworking-plugins busybox-static nftables libnftables1 \
  libnftnl11 libmnl0 libjansson4 libxtables12 libedit2 libgmp10 dnsmasq-base libdbus-1-3 libnetfilter-conntrack3 \
  libnfnetlink0)
for package in "$work"/*.deb; do dpkg-deb --extract "$package" "$unpacked"; done
program() { find "$unpacked" -type f -path "*bin/$1" | grep .; }

for name in containerd containerd-shim-runc-v2 ctr runc; do install "$(program "$name")" "$out/bin"; done
install "$unpacked"/usr/lib/cni/{bridge,host-local,loopback} "$out/cni"
ln -sf "$kubernetes/kubelet" "$out/bin/kubelet"

for name in pause busybox kube-proxy; do
  add_program "$work/$name" "$(program busybox)" /bin/busybox
  for applet in $("$work/$name/bin/busybox" --list | grep -vx busybox); do ln -s busybox "$work/$name/bin/$applet"; done
done
image pause '["sleep","2147483647"]'

for extra in "$@"; do add_program "$work/busybox" "$extra" "/bin/$(basename "$extra")"; done
image busybox '["sh"]'

root=$work/kube-proxy
add_program "$root" "$kubernetes/kube-proxy" /bin/kube-proxy
add_program "$root" "$(program nft)" /bin/nft
install -D /dev/stdin "$root/etc/protocols" <<<$'icmp 1\ntcp 6\nudp 17\nsctp 132'
# The size of the connection tracking table belongs to the whole machine.
install -D /dev/stdin "$root/usr/local/bin/kube-proxy" \
  <<<$'#!/bin/sh\nexec /bin/kube-proxy "$@" --conntrack-max-per-core=0'
image kube-proxy '["/usr/local/bin/kube-proxy"]'

add_program "$work/dnsmasq" "$(program dnsmasq)" /bin/dnsmasq
install -D /dev/stdin "$work/dnsmasq/etc/passwd" <<<'nobody:x:65534:65534::/:'
image dnsmasq '["dnsmasq","--no-daemon"]'
