#!/bin/bash
# A machine with a stock OS: systemd boots the root file system $LOCAL_NODE_TOOLS/root, and runs the user data in the
# background, as cloud-init does. It is nested in a node of local-node.sh, which provides its network and removes it.
#
#   stock-machine.sh start ID < user-data
#   stock-machine.sh run ID < script
#   stock-machine.sh stop ID
set -euo pipefail
self=$(realpath "$0") id=$2
node=${self%/e2e/tests/*}/deploy/examples/nodes/local/local-node.sh

start() {
  "$node" start "$id" <<EOF
echo $(base64 -w 0) | base64 -d >/var/lib/user-data
bash ${self@Q} power_on $id &
timeout 120 sh -c 'until [ -e /var/lib/var/booted ]; do sleep 0.05; done'
EOF
}

stop() { "$node" stop "$id"; }

# The module calls these to switch the power. This machine is always on.
boot() { true; }
halt() { false; }

run() {
  local dir=$LOCAL_NODE_STATE/$id
  nsenter --target "$(<"$dir/pid")" --mount --pid nsenter --target "$(<"$dir/lib/pid")" --all env -i sh -le
}

power_on() {
  local cgroup file range
  for cgroup in /sys/fs/cgroup/{,*/}"hanse-node-$id"; do
    [ -d "$cgroup" ] || continue
    for file in cpuset.{cpus,mems}; do
      if [ -e "$cgroup/../$file" ]; then cat "$cgroup/../$file" >"$cgroup/$file"; fi
    done
    echo 0 >"$cgroup/cgroup.procs"
  done
  echo 0 >/proc/sys/net/ipv4/ip_forward
  # The servers listen on loopback addresses, all of which systemd makes local again.
  for range in 127.{0,128}.0.0/9; do ip route add "$range" via 198.18.0.1 table local; done
  exec unshare --mount --pid --cgroup --fork bash "$self" start_systemd "$id"
}

# Only the settings of the network namespace are writable. The kubelet finds the values that the outer node pretends.
mount_kernel() {
  local path type options
  mount -t proc proc proc
  mount --rbind /proc/sys proc/sys
  mount --bind /proc/sys/net proc/sys/net
  mount -o remount,bind,ro proc/sys
  mount -t sysfs -o ro sysfs sys
  mount -t tmpfs -o mode=755 tmpfs sys/fs/cgroup
  while read -r path type options; do
    mkdir -p ".$path"
    mount -t "$type" -o "$options" "$type" ".$path"
  done <<<"$(findmnt -nr -t cgroup,cgroup2 -o TARGET,FSTYPE,FS-OPTIONS)"
  [ -e sys/fs/cgroup/cgroup.controllers ] || mount -o remount,ro sys/fs/cgroup
  mount -t tmpfs -o mode=755 tmpfs dev
  cp -a /dev/{null,zero,full,random,urandom,tty,kmsg} dev/
  mkdir dev/pts
  mount -t devpts -o newinstance,ptmxmode=0666 devpts dev/pts
  ln -s pts/ptmx dev/ptmx
}

# See https://systemd.io/CONTAINER_INTERFACE/.
start_systemd() {
  local pid units=etc/systemd/system
  cd /var/lib
  read -r pid _ </proc/self/stat
  echo "$pid" >pid
  mkdir -p upper work root var/{lib,log,tmp}
  ln -sfn /run var/run
  mount -t overlay -o "lowerdir=$LOCAL_NODE_TOOLS/root/,upperdir=upper,workdir=work" overlay root
  cd root
  # containerd's own overlays cannot be on an overlay.
  mount --bind ../var var
  mount_kernel
  cp /etc/{hosts,resolv.conf} ../user-data etc/
  printf '[Journal]\nReadKMsg=no\nAudit=\nStorage=persistent\n' >etc/systemd/journald.conf
  ln -sf /dev/null $units/timers.target
  ln -sf /dev/null $units/getty.target
  ln -sf ../user-data.service $units/multi-user.target.wants/
  printf '[Service]\nExecStartPre=touch /var/booted\nExecStart=sh /etc/user-data\n' >$units/user-data.service
  # The kubelet's firewall would block the servers' loopback addresses.
  mkdir -p var/lib/hanse-node/kubelet.conf.d
  printf 'apiVersion: kubelet.config.k8s.io/v1beta1\nkind: KubeletConfiguration\nmakeIPTablesUtilChains: false\n' \
    >var/lib/hanse-node/kubelet.conf.d/nested.conf
  pivot_root . mnt
  umount --lazy /mnt
  mount --make-rshared /
  exec setpriv --bounding-set=-sys_time,-sys_module,-sys_boot,-sys_rawio,-audit_control,-audit_read \
    env -i container=hanse /lib/systemd/systemd --unit=multi-user.target
}

"$1"
