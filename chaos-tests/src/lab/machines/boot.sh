# Boots systemd as the first process of new namespaces, following https://systemd.io/CONTAINER_INTERFACE/.
# Arguments: the directory of all machines, the host name, and pairs of a host file and its path on the machine.
dir=$1 name=$2
shift 2

# The root file system is the host's, and all changes stay in memory.
mount -t tmpfs -o mode=755 tmpfs "$dir/layers"
cd "$dir/layers"
mkdir upper work root
mount -t overlay -o lowerdir=/,upperdir=upper,workdir=work overlay root
cd root

# The kernel's settings are read-only, and there are no real devices.
mount -t proc proc proc
echo "$name" > proc/sys/kernel/hostname
mount -o bind,ro proc/sys proc/sys
mount -t sysfs -o ro sysfs sys
mount -t cgroup2 cgroup2 sys/fs/cgroup
mkdir -p ../dpkg var/lib/dpkg
mount --bind var/lib/dpkg ../dpkg
for path in dev run var/lib var/log etc/systemd/system usr/lib/systemd/system; do
    mount -t tmpfs -o mode=755 tmpfs $path
done
# If the host keeps the controllers in cgroup v1, the agent finds them here. systemd does not look there.
for controllers in $(cut -d: -f2 proc/self/cgroup | grep -wE 'memory|cpu|pids'); do
    mkdir -p "run/cgroups/$controllers"
    mount -t cgroup -o "$controllers" cgroup "run/cgroups/$controllers"
done
# Of /var/lib, only the package database remains.
mkdir -p var/lib/dpkg var/lib/apt/lists/partial var/log/apt
mount --bind ../dpkg var/lib/dpkg
mount -t tmpfs tmpfs tmp
for device in null zero full random urandom tty; do
    cp -a /dev/$device dev/
done
mkdir -p dev/pts srv/homes "$dir/homes/$name"
mount -t devpts -o newinstance,ptmxmode=0666 devpts dev/pts
ln -s pts/ptmx dev/ptmx

mount --bind "$dir/homes" srv/homes
mount --bind "$dir/homes/$name" root
while [ $# -gt 0 ]; do
    install -D /dev/null ".$2"
    mount -o bind,ro "$1" ".$2"
    shift 2
done
rm -f etc/hosts etc/hostname etc/resolv.conf etc/machine-id usr/local/bin/scp usr/local/bin/hanse
cp "$dir/hosts" etc/hosts
tr -d - < proc/sys/kernel/random/uuid > etc/machine-id

# A substitute for `scp FILE HOST:`.
printf '#!/bin/sh\nexec cp -p "$1" "/srv/homes/${2%%:}/"\n' > usr/local/bin/scp
chmod +x usr/local/bin/scp

# None of the host's units is visible, so only the journal starts.
units=etc/systemd/system
for target in sysinit basic multi-user; do
    printf '[Unit]\nDefaultDependencies=no\nWants=systemd-journald.service\n' > $units/$target.target
done
cp /lib/systemd/system/systemd-journald.service /lib/systemd/system/systemd-journald.socket $units/
printf '[Journal]\nReadKMsg=no\nAudit=\n' > etc/systemd/journald.conf

pivot_root . mnt
umount --lazy /mnt
exec setpriv --bounding-set=-sys_time,-sys_module,-sys_boot,-sys_rawio,-syslog,-audit_control \
    env -i container=hanse SYSTEMD_UNIT_PATH=/$units:/usr/lib/systemd/system SYSTEMD_GENERATOR_PATH=/none \
    /lib/systemd/systemd --unit=multi-user.target
