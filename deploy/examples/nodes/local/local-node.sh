#!/bin/bash
# Runs a real Kubernetes node in namespaces of this machine, for tests and demonstrations. It is not a sandbox: a
# privileged pod is root on this machine, and the node reaches all of its loopback addresses.
#
#   local-node.sh start ID < user-data   Starts the node unless it runs, and returns when the user data has succeeded.
#   local-node.sh link ID ID             Lets two nodes of one cluster, and their pods, reach each other.
#   local-node.sh stop ID                Removes the node and everything that it has created.
#
# It needs root, and hanse on PATH. LOCAL_NODE_TOOLS names the directory that install.sh has filled, and
# LOCAL_NODE_STATE the directory for the files of all nodes.
set -euo pipefail
PATH=$PATH:/usr/sbin:/sbin

fail() {
  echo "local-node: $*" >&2
  exit 1
}

# Repeats a command until it succeeds, for about two minutes.
wait_for() {
  for _ in {1..1200}; do
    if "$@"; then return; fi
    sleep 0.1
  done
  fail "timed out waiting for: $*"
}

# The node's processes inherit the lock, so it is free once the last one has ended.
is_stopped() { flock --nonblock "$dir/lock" true; }

has_pid() { [ -s "$dir/pid" ]; }

# Prints the ID of the node's first process, unless another process has got that ID.
init_pid() {
  local pid
  has_pid && pid=$(<"$dir/pid") && tr '\0' ' ' 2>/dev/null <"/proc/$pid/cmdline" | grep -qF " init $id " && echo "$pid"
}

has_ended() { [ -e "$dir/log/joined" ] || is_stopped; }

# Gives the node a link to this machine. Its settings belong to the two interfaces, and end with them.
connect() {
  local pid=$1 n
  for n in {1..255}; do
    if ! ip link show "hanse-node$n" &>/dev/null &&
      ip link add "hanse-node$n" type veth peer name eth0 netns "$pid"; then
      # The servers of `hanse up` listen on loopback addresses.
      echo 1 >"/proc/sys/net/ipv4/conf/hanse-node$n/route_localnet"
      ip address add "198.18.$n.1/30" dev "hanse-node$n"
      ip link set "hanse-node$n" up
      nsenter --target "$pid" --net sh -ec "
        echo 1 >/proc/sys/net/ipv4/conf/eth0/route_localnet
        ip link set lo up
        ip address delete 127.0.0.1/8 dev lo
        ip address add 127.0.0.1/32 dev lo
        ip address add 198.18.$n.2/30 dev eth0
        ip link set eth0 up
        ip route add default via 198.18.$n.1"
      return
    fi
  done
  fail "cannot create a network interface"
}

start() {
  local user_data
  user_data=$(cat)
  [ -x "${LOCAL_NODE_TOOLS:-}/bin/kubelet" ] || fail "set LOCAL_NODE_TOOLS to the directory that install.sh has filled"
  command -v hanse >/dev/null || fail "hanse is not on PATH"
  if [ ! -d "$dir" ] || is_stopped; then
    stop
    mkdir -p "$state"
    mkdir -m 700 "$dir" "$dir/log"
    mkdir -m 755 "$dir/lib"
    printf '%s\n' "$user_data" >"$dir/user-data"
    # The node gets a session and an environment of its own, so it outlives OpenTofu and sees none of its secrets.
    (
      flock 9
      exec env -i PATH="$LOCAL_NODE_TOOLS/bin:$PATH" LOCAL_NODE_TOOLS="$LOCAL_NODE_TOOLS" LOCAL_NODE_STATE="$state" \
        setsid --fork unshare --mount --net --pid --uts --ipc --fork --kill-child bash "$(realpath "$0")" init "$id"
    ) 9>"$dir/lock" </dev/null >"$dir/log/init.log" 2>&1
    wait_for has_pid
    connect "$(<"$dir/pid")"
  fi
  wait_for has_ended
  cat "$dir/log/init.log"
  if is_stopped; then fail "the node did not start"; fi
}

# Runs a command on the node with the given ID.
enter() {
  local id=$1 dir=$state/$1 pid
  pid=$(init_pid) || fail "the node $id is not running"
  nsenter --target "$pid" --mount --net "${@:2}"
}

# Prints the range of a node's pods. It fails until the node has registered and got one.
pod_range() { enter "$1" grep -rhoP '"subnet": "\K[^"]+' /etc/cni/net.d; }

# Prints the name of the interface that leads from other nodes to a node.
interface_to() { node_address enter "$1" | awk -F . '{ print "node" $3 }'; }

# Routes the addresses of the second node and its pods from the first node.
add_routes() {
  local interface address range
  interface=$(interface_to "$2")
  address=$(node_address enter "$2")
  range=$(wait_for pod_range "$2")
  enter "$1" ip link set "$interface" up
  enter "$1" ip route replace "$address" dev "$interface" src "$(node_address enter "$1")"
  enter "$1" ip route replace "$range" via "$address" src "$(node_address enter "$1")"
}

# The link is direct, so this machine forwards nothing. It ends with either node.
link() {
  local peer=$1 near far
  near=$(interface_to "$peer")
  far=$(interface_to "$id")
  enter "$id" ip link show "$near" &>/dev/null ||
    enter "$id" ip link add "$near" type veth peer name "$far" netns "$(<"$state/$peer/pid")"
  add_routes "$id" "$peer"
  add_routes "$peer" "$id"
}

# Kills the node's first process. The kernel then ends all others, and removes their mounts and interfaces.
kill_node() {
  local pid
  if pid=$(init_pid); then
    # The kernel would remove the link only some seconds later. It is missing if the node never got one.
    nsenter --target "$pid" --net ip link delete eth0 2>/dev/null || true
    kill -KILL "$pid"
  fi
  is_stopped
}

# Cgroups belong to no namespace. One cannot be removed until its last process has been reaped.
remove_cgroups() {
  local cgroup
  for cgroup in /sys/fs/cgroup/{,*/}"$cgroup_root"; do
    if [ -d "$cgroup" ]; then find "$cgroup" -depth -type d -exec rmdir {} + || return; fi
  done
}

stop() {
  if [ -d "$dir" ]; then wait_for kill_node; fi
  wait_for remove_cgroups
  rm -rf --one-file-system "$dir"
}

# Gives the node its own copy of every directory that it writes to.
isolate_files() {
  local path setting
  mount -t proc proc /proc
  mount -t tmpfs -o mode=755 tmpfs /run
  for path in etc opt; do
    mkdir -p "/run/overlay/$path/"{upper,work}
    mount -t overlay -o "lowerdir=/$path,upperdir=/run/overlay/$path/upper,workdir=/run/overlay/$path/work" \
      none "/$path"
  done
  mv "$dir/user-data" /run/user-data
  mount --bind "$dir/log" /var/log
  mount --bind "$dir/lib" /var/lib
  # The kubelet would change these settings of the whole machine unless it reads the values that it wants.
  for setting in vm/overcommit_memory=1 vm/panic_on_oom=0 kernel/panic=10 kernel/panic_on_oops=1 \
    kernel/keys/root_maxkeys=1000000 kernel/keys/root_maxbytes=25000000; do
    path=$(mktemp -p /run)
    echo "${setting#*=}" >"$path"
    mount --bind "$path" "/proc/sys/${setting%=*}"
  done
  mount --make-rshared /
}

# Prints the address of this node, or of the one that the given command enters.
node_address() { "$@" ip -4 -brief address show eth0 | awk -F '[ /]+' '{ print $3 }'; }

configure() {
  local hierarchy
  echo local-node >/proc/sys/kernel/hostname
  echo 1 >/proc/sys/net/ipv4/ip_forward
  # Nothing listens there, so lookups fail at once. With a loopback address, CoreDNS would forward to itself.
  rm -f /etc/resolv.conf /etc/hosts
  echo "nameserver $(node_address)" >/etc/resolv.conf
  echo '127.0.0.1 localhost local-node' >/etc/hosts
  if [ -e /sys/fs/cgroup/cgroup.controllers ]; then
    mkdir -p "/sys/fs/cgroup/$cgroup_root"
  else
    for hierarchy in /sys/fs/cgroup/*/; do mkdir -p "$hierarchy$cgroup_root"; done
  fi
  rm -rf /etc/cni /etc/containerd
  mkdir -p /etc/cni/net.d /etc/containerd /var/lib/hanse-node/kubelet.conf.d
  # containerd fills in the range that the controller manager has allocated to the node.
  cat >/etc/cni/template <<'EOF'
{"cniVersion": "1.0.0", "name": "local", "plugins": [{
  "type": "bridge", "bridge": "cni0", "isDefaultGateway": true, "hairpinMode": true,
  "ipam": {"type": "host-local", "ranges": [[{"subnet": "{{.PodCIDR}}"}]]}
}, {"type": "portmap", "capabilities": {"portMappings": true}}]}
EOF
  cat >/etc/containerd/config.toml <<EOF
version = 2
[plugins."io.containerd.grpc.v1.cri"]
sandbox_image = "localhost/pause:local"
restrict_oom_score_adj = true
disable_apparmor = true
netns_mounts_under_state_dir = true
[plugins."io.containerd.grpc.v1.cri".cni]
bin_dir = "$LOCAL_NODE_TOOLS/cni"
conf_dir = "/etc/cni/net.d"
conf_template = "/etc/cni/template"
EOF
  cat >/var/lib/hanse-node/kubelet.conf.d/local.conf <<EOF
apiVersion: kubelet.config.k8s.io/v1beta1
kind: KubeletConfiguration
cgroupRoot: /$cgroup_root
failCgroupV1: false
volumePluginDir: /var/lib/kubelet/volume-plugins
imageGCHighThresholdPercent: 100
imageGCLowThresholdPercent: 99
evictionHard: {nodefs.available: 1%, imagefs.available: 1%, memory.available: 100Mi}
EOF
}

has_route() { [ -n "$(ip route show default)" ]; }

# The first process of the node.
init() {
  local pid image
  # /proc is still the machine's, so this is the ID by which the machine knows this process.
  read -r pid _ </proc/self/stat
  echo "$pid" >"$dir/pid"
  cd /
  wait_for has_route
  isolate_files
  configure
  containerd >/var/log/containerd.log 2>&1 &
  wait_for test -S /run/containerd/containerd.sock
  for image in "$LOCAL_NODE_TOOLS"/images/*.tar; do ctr --namespace k8s.io images import "$image"; done
  sh /run/user-data
  rm /run/user-data
  touch /var/log/joined
  wait
}

id=${2:-}
[[ $#${1:-} =~ ^(2start|2stop|2init|3link)$ && $id =~ ^[a-z0-9-]{1,63}$ ]] ||
  fail "usage: $0 start ID | link ID ID | stop ID"
[ "$EUID" = 0 ] || fail "run this as root"
state=$(realpath -m "${LOCAL_NODE_STATE:-/var/lib/hanse-local-nodes}")
dir=$state/$id
cgroup_root=hanse-node-$id
"$1" "${@:3}"
