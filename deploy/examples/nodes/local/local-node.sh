#!/bin/bash
# Runs a real Kubernetes node in namespaces of this machine, for tests and demonstrations. It is not a sandbox: a
# privileged pod is root on this machine, and the node reaches all of its loopback addresses.
#
#   local-node.sh start ID < user-data   Starts the node unless it runs, and returns when the user data has succeeded.
#   local-node.sh halt ID                Kills the node, and keeps its files and volumes.
#   local-node.sh boot ID                Starts a halted node of a tenant cluster again.
#   local-node.sh stop ID                Removes the node and everything that it has created.
#
# It needs root, and hanse on PATH. LOCAL_NODE_TOOLS names the directory that install.sh or addons.sh has filled, and
# LOCAL_NODE_STATE the directory for the files of all nodes.
#
# The nodes and this machine have addresses in 198.18.0.0/24. Those from 198.18.0.200 are for load balancers.
# LOCAL_NODE_NETWORK names the network that `start` puts a node into. Nodes of different networks cannot reach each
# other. All of them reach this machine, and the nodes that have no network, such as a cluster that runs the servers.
set -euo pipefail
PATH=$PATH:/usr/sbin:/sbin
bridge=hanse-nodes

fail() {
  echo "local-node: $*" >&2
  exit 1
}

# Repeats a command until it succeeds, for at least five minutes.
wait_for() {
  for _ in {1..3000}; do
    if "$@"; then return; fi
    sleep 0.1
  done
  fail "timed out waiting for: $*"
}

# The node's processes inherit the lock, so it is free once the last one has ended.
is_stopped() { flock --nonblock "$dir/lock" true; }

# A run that was killed during the launch leaves a node that would wait for its network in vain.
needs_launch() { [ -e "$dir/launching" ] || is_stopped; }

has_pid() { [ -s "$dir/pid" ]; }

# Prints the ID of the node's first process, unless another process has got that ID.
init_pid() {
  local pid
  has_pid && pid=$(<"$dir/pid") && tr '\0' ' ' 2>/dev/null <"/proc/$pid/cmdline" | grep -qF " init $id " && echo "$pid"
}

has_ended() { [ -e "$dir/log/joined" ] || is_stopped; }

# Runs a function while no other node is connected or disconnected.
with_network_lock() { (flock 8 && "$@") 8</proc/self/ns/net; }

has_interface() { ip link show "$1" &>/dev/null; }

# Prints a MAC address that is fixed for each IP address, so that no ARP cache is stale after a node is replaced.
mac_address() { printf '02:00:c6:12:00:%02x' "$1"; }

# add_bridge NAME [OPTION...]
#
# Creates a bridge unless it exists. Its rule keeps a machine that forwards packets from routing between nodes.
add_bridge() {
  [ -n "$(ip rule show iif "$1")" ] || ip rule add priority 1 iif "$1" to 198.18.0.0/24 prohibit
  has_interface "$1" || ip link add "$@" up type bridge
}

remove_bridge() {
  [ -z "$(ip rule show iif "$1")" ] || ip rule delete iif "$1"
  ip link delete "$1"
}

# Creates the bridge hanse-bKEY of a network, and links it to the machine's bridge through the port hanse-pKEY. A bridge
# passes no frames between its isolated ports.
add_network() {
  local key=$1
  # Otherwise the machine would also answer for its address on this bridge.
  add_bridge "hanse-b$key" arp off
  has_interface "hanse-p$key" || ip link add "hanse-p$key" type veth peer name "hanse-u$key"
  ip link set "hanse-p$key" master $bridge
  ip link set "hanse-p$key" type bridge_slave isolated on
  ip link set "hanse-p$key" up
  ip link set "hanse-u$key" master "hanse-b$key" up
}

remove_empty_networks() {
  local key
  for key in $(ip -brief link show type bridge | sed -n 's/^hanse-b\([0-9a-f]\{8\}\) .*/\1/p'); do
    if [[ $(ip -brief link show master "hanse-b$key") = *hanse-node* ]]; then continue; fi
    if has_interface "hanse-p$key"; then ip link delete "hanse-p$key"; fi
    remove_bridge "hanse-b$key"
  done
}

# Attaches the interface of the node with the address 198.18.0.N to its network.
attach() {
  local n=$1 master=$bridge port=hanse-node$1 key
  if [ -s "$dir/network" ]; then
    key=$(sha256sum <"$dir/network" | cut -c 1-8)
    add_network "$key"
    master=hanse-b$key
    port=hanse-p$key
  fi
  ip link set "hanse-node$n" alias "$id" master "$master" up

  # A node of another network must not receive this node's packets by announcing its IP or MAC address.
  ip neighbour replace "198.18.0.$n" lladdr "$(mac_address "$n")" dev $bridge nud permanent
  bridge fdb replace "$(mac_address "$n")" dev "$port" master static sticky
}

# Gives the node an address and an interface. The settings belong to the interfaces, and end with them.
connect() {
  local pid=$1 n
  add_bridge $bridge address "$(mac_address 1)"
  ip address replace 198.18.0.1/24 dev $bridge
  # The servers of `hanse up` listen on loopback addresses.
  echo 1 >/proc/sys/net/ipv4/conf/$bridge/route_localnet
  # A halted node gets its address back if that is free.
  for n in $(cat "$dir/address" 2>/dev/null) {2..199}; do
    if has_interface "hanse-node$n"; then continue; fi
    echo "$n" >"$dir/address"
    ip link add "hanse-node$n" type veth peer name eth0 address "$(mac_address "$n")" netns "$pid"
    attach "$n"
    nsenter --target "$pid" --net sh -ec "
      echo 1 >/proc/sys/net/ipv4/conf/eth0/route_localnet
      ip link set lo up
      ip address delete 127.0.0.1/8 dev lo
      ip address add 127.0.0.1/32 dev lo
      ip address add 198.18.0.$n/24 dev eth0
      ip link set eth0 up
      ip route add default via 198.18.0.1"
    return
  done
  fail "all addresses are in use; stop another node"
}

# Removes the node's interface, and each bridge with its last node.
disconnect() {
  local interface
  has_interface $bridge || return 0
  for interface in $(ip -oneline link show type veth | awk -F '[ @]' "/ alias $id\$/ { print \$2 }"); do
    # The kernel removes it too, within some seconds of the node's end.
    ip link delete "$interface" 2>/dev/null || true
  done
  remove_empty_networks
  [ -n "$(ip link show master $bridge)" ] || remove_bridge $bridge
}

# Starts the first process, which runs the given script.
launch() {
  local tools
  tools=$(realpath "$dir/tools")
  command -v hanse >/dev/null || fail "hanse is not on PATH"
  touch "$dir/launching"
  rm -f "$dir/pid" "$dir/log/joined"
  printf '%s\n' "$1" >"$dir/user-data"
  # The node gets a session and an environment of its own, so it outlives OpenTofu and sees none of its secrets.
  (
    flock 9
    exec env -i PATH="$tools/bin:$PATH" LOCAL_NODE_TOOLS="$tools" LOCAL_NODE_STATE="$state" \
      setsid --fork unshare --mount --net --pid --uts --ipc --fork --kill-child bash "$(realpath "$0")" init "$id"
  ) 9>"$dir/lock" </dev/null >"$dir/log/init.log" 2>&1
  wait_for has_pid
  with_network_lock connect "$(<"$dir/pid")"
  rm "$dir/launching"
}

wait_for_user_data() {
  wait_for has_ended
  cat "$dir/log/init.log"
  if is_stopped; then fail "the node did not start"; fi
}

start() {
  local user_data
  user_data=$(cat)
  [ -x "${LOCAL_NODE_TOOLS:-}/bin/kubelet" ] || fail "set LOCAL_NODE_TOOLS to the directory that install.sh has filled"
  if [ ! -d "$dir" ] || needs_launch; then
    stop
    mkdir -p "$state"
    mkdir -m 700 "$dir" "$dir/log"
    mkdir -m 755 "$dir/lib" "$dir/volumes"
    ln -s "$(realpath "$LOCAL_NODE_TOOLS")" "$dir/tools"
    printf %s "${LOCAL_NODE_NETWORK:-}" >"$dir/network"
    launch "$user_data"
  fi
  wait_for_user_data
}

boot() {
  [ -d "$dir" ] || fail "there is no node $id in $state"
  if needs_launch; then
    halt
    launch 'hanse node run >>/var/lib/hanse-node/node.log 2>&1 &'
  fi
  wait_for_user_data
}

# Kills the node's first process. The kernel then ends all others, and removes their mounts and interfaces.
kill_node() {
  local pid
  if pid=$(init_pid); then kill -KILL "$pid"; fi
  is_stopped
}

# Cgroups belong to no namespace. One cannot be removed until its last process has been reaped.
remove_cgroups() {
  local cgroup
  for cgroup in /sys/fs/cgroup/{,*/}"$cgroup_root"; do
    if [ -d "$cgroup" ]; then find "$cgroup" -depth -type d -exec rmdir {} + || return; fi
  done
}

halt() {
  with_network_lock disconnect
  if [ -d "$dir" ]; then wait_for kill_node; fi
  wait_for remove_cgroups
}

stop() {
  halt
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
  mkdir -p /opt/local-path-provisioner
  mount --bind "$dir/volumes" /opt/local-path-provisioner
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

node_address() { ip -4 -brief address show eth0 | awk -F '[ /]+' '{ print $3 }'; }

configure() {
  local hierarchy template=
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
  # Without Flannel, pods reach only those of the same node. containerd fills in the range of the node.
  [ -e "$LOCAL_NODE_TOOLS/images/flannel.tar" ] || template=/etc/cni/template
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
enable_cdi = true
netns_mounts_under_state_dir = true
[plugins."io.containerd.grpc.v1.cri".cni]
bin_dir = "$LOCAL_NODE_TOOLS/cni"
conf_dir = "/etc/cni/net.d"
conf_template = "$template"
EOF
  cat >/var/lib/hanse-node/kubelet.conf.d/local.conf <<EOF
apiVersion: kubelet.config.k8s.io/v1beta1
kind: KubeletConfiguration
cgroupRoot: /$cgroup_root
failCgroupV1: false
# If the machine has iptables, these chains would block the loopback addresses of the servers.
makeIPTablesUtilChains: false
volumePluginDir: /var/lib/kubelet/volume-plugins
imageGCHighThresholdPercent: 100
imageGCLowThresholdPercent: 99
evictionHard: {nodefs.available: 1%, imagefs.available: 1%, memory.available: 100Mi}
EOF
}

# Makes `kubelet` the one of the version that the tenant cluster has when the node first starts, if there is one.
select_kubelet() {
  install -D /dev/stdin /opt/local-node/kubelet <<EOF
#!/bin/sh -e
bootstrap=/var/lib/hanse-node/bootstrap.kubeconfig
if [ ! -e /var/lib/kubelet-version ] && [ -e \$bootstrap ]; then
  version=\$(sed -n 's/.*"token": "\([^"]*\)".*/Authorization: Bearer \1/p' \$bootstrap |
    curl -fsS --max-time 30 -H @- --cacert /var/lib/hanse-node/tenant-ca.crt https://240.0.20.25:6443/version |
    grep gitVersion | grep -o 'v1[.0-9]*')
  dir="$LOCAL_NODE_TOOLS/versions/\$version"
  if [ -d "\$dir" ]; then
    "$LOCAL_NODE_TOOLS/bin/ctr" --namespace k8s.io images import "\$dir/images/kube-proxy.tar"
  else
    dir="$LOCAL_NODE_TOOLS/bin"
  fi
  ln -s "\$dir" /var/lib/kubelet-version
fi
[ -e /var/lib/kubelet-version ] || exec "$LOCAL_NODE_TOOLS/bin/kubelet" "\$@"
exec /var/lib/kubelet-version/kubelet "\$@"
EOF
  PATH=/opt/local-node:$PATH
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
  select_kubelet
  containerd >/var/log/containerd.log 2>&1 &
  wait_for test -S /run/containerd/containerd.sock
  if [ ! -e /var/lib/images-imported ]; then
    # containerd unpacks an image when a pod first needs it.
    for image in "$LOCAL_NODE_TOOLS"/images/*.tar; do ctr --namespace k8s.io images import --no-unpack "$image"; done
    touch /var/lib/images-imported
  fi
  sh /run/user-data
  rm /run/user-data
  touch /var/log/joined
  wait
}

id=${2:-}
[[ $# = 2 && $1 =~ ^(start|halt|boot|stop|init)$ && $id =~ ^[a-z0-9-]{1,63}$ ]] ||
  fail "usage: $0 start|halt|boot|stop ID"
[ "$EUID" = 0 ] || fail "run this as root"
state=$(realpath -m "${LOCAL_NODE_STATE:-/var/lib/hanse-local-nodes}")
dir=$state/$id
cgroup_root=hanse-node-$id
"$1"
