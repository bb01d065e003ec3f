#!/bin/bash
# Builds the images of Kubernetes' conformance tests into DIRECTORY/images, without a registry.
#
#   images.sh DIRECTORY SOURCE SUITE AGNHOST NONEWPRIVS SAMPLE_APISERVER ETCD
#
# SOURCE is the Go module of Kubernetes, and SUITE its test binary. The others are programs.
# docs/conformance/README.md says how the images differ from upstream's.
set -euo pipefail
[ $# = 7 ] || { echo "usage: $0 DIRECTORY SOURCE SUITE AGNHOST NONEWPRIVS SAMPLE_APISERVER ETCD" >&2; exit 1; }
out=$(realpath -m "$1") source=$2 suite=$3 agnhost=$4 nonewprivs=$5 apiserver=$6 etcd=$7
umask 022
mkdir -p "$out/images"
. "$(dirname "$0")/../examples/nodes/local/oci.sh"

"$suite" --list-images >"$work/references"
# Prints the references under which the tests expect the images whose names match a pattern.
references() { grep -E "/($1):" "$work/references" | grep -v authenticated | sort -u; }

# Starts the root file system of an image with a shell, and sets `root` to it.
begin() {
  root=$work/$1
  add_busybox "$root"
  # The shell of Debian's BusyBox prefers its own nc.
  add_program "$root" "$(program bash)" /bin/bash
  ln -sf bash "$root/bin/sh"
  install -d -m 1777 "$root/tmp"
  mkdir "$root/etc"
  ln -s ../bin "$root/usr/bin"
  printf '%s\n' root:x:0:0::/:/bin/sh nobody:x:65534:65534::/: >"$root/etc/passwd"
  printf '%s\n' root:x:0: nogroup:x:65534: >"$root/etc/group"
}

packages=(busybox-static bash bind9-dnsutils curl iproute2 libc-bin netcat-openbsd nginx)
# The simulation names the libraries that this machine lacks. The C library must match the machine's loader.
missing=$(apt-get install --simulate --no-install-recommends "${packages[@]}" | awk '$1 == "Inst" { print $2 }')
unpack "${packages[@]}" $(grep -vx libc6 <<<"$missing")

begin busybox
# A test expects a message of BusyBox's shell. Others need variables with names such as `data-1`, which it drops in
# Debian's builds.
install /dev/stdin "$root/bin/sh" <<'EOF'
#!/bin/bash
while IFS== read -r -d '' _name _; do
  if [[ ! $_name =~ ^[A-Za-z_][A-Za-z0-9_]*$ ]]; then exec -a "$0" /bin/bash "$@"; fi
done </proc/self/environ
exec -a "$0" /bin/busybox "$@"
EOF
image busybox '["sh"]' $(references busybox)

mkdir "$work/pause"
cc -Os -static -o "$work/pause/pause" "$source/build/pause/linux/pause.c"
entrypoint='["/pause"]' image pause null $(references pause)

begin agnhost
for name in curl dig getent ip ss; do add_program "$root" "$(program "$name")" "/bin/$name"; done
add_program "$root" "$(program nc.openbsd)" /bin/nc
install -t "$root" "$agnhost" "$source"/test/images/agnhost/porter/localhost.{crt,key}
ln -s agnhost "$root/agnhost-2"
echo 'hosts: files dns' >"$root/etc/nsswitch.conf"
entrypoint='["/agnhost"]' image agnhost '["pause"]' $(references 'agnhost|jessie-dnsutils')

install -D -t "$work/nautilus" "$agnhost" "$source"/test/images/nautilus/html/*
entrypoint='["/agnhost"]' image nautilus '["test-webserver"]' $(references nautilus)

# The tests need only a web server whose page they can move away. Each version gets an image ID of its own.
for reference in $(references 'httpd|nginx'); do
  name=web-${reference##*:}
  begin "$name"
  add_program "$root" "$(program nginx)" /bin/nginx
  mkdir -p "$root"/var/{lib,log}/nginx
  install -D /dev/stdin "$root/usr/local/apache2/htdocs/index.html" <<<"It works! $name"
  install -D /dev/stdin "$root/etc/nginx/nginx.conf" <<'EOF'
daemon off;
pid /tmp/nginx.pid;
events {}
http { access_log off; server { listen 80; root /usr/local/apache2/htdocs; } }
EOF
  image "$name" '["nginx"]' "$reference"
done

install -D -m 4755 "$nonewprivs" "$work/nonewprivs/bin/nnp"
image nonewprivs '["nnp"]' $(references nonewprivs)

add_program "$work/apiserver" "$apiserver" /sample-apiserver
entrypoint='["/sample-apiserver"]' image apiserver null $(references sample-apiserver)

add_program "$work/etcd" "$etcd" /usr/local/bin/etcd
image etcd '["/usr/local/bin/etcd"]' $(references etcd)
