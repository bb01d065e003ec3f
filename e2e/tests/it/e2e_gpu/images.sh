#!/bin/bash
# Fills a directory for local nodes with fake GPUs. Its subdirectory `cpu` is for the other nodes, and adds Kueue.
# The subdirectory `dra` is for nodes with a DRA driver.
#
#   images.sh DIRECTORY ADDONS FAKE_GPU KUEUE KUEUE_VERSION KUEUE_CHART
set -euo pipefail
out=$1 addons=$2
umask 022
mkdir -p "$out"/{images,cpu/images,dra/bin}
. "$(dirname "$0")/../../../../deploy/examples/nodes/local/oci.sh"
unpack busybox-static
install -t "$out" "$(program busybox)"
cp -r --no-preserve=mode "$6" "$out/chart"
for dir in "$out" "$out/cpu"; do
  ln -s -t "$dir" "$addons"/{bin,cni,portmap,versions}
  ln -s -t "$dir/images" "$addons"/images/{pause,busybox,kube-proxy,flannel,kube-router,coredns,local-path}.tar
done

add_program "$work/fake-gpu" "$3" /bin/fake-gpu
image fake-gpu '["fake-gpu"]'

# Stands in for PyTorch: it reaches the first worker, and then keeps three of four GPUs busy until /done exists.
add_busybox "$work/pytorch"
install /dev/stdin "$work/pytorch/bin/torchrun" <<'EOF'
#!/bin/sh -e
httpd -p 29500 -h /etc
until timeout 5 wget -qO- "$PET_MASTER_ADDR:29500/hostname"; do sleep 1; done
exec 3</dev/nvidia0 4</dev/nvidia1 5</dev/nvidia2
echo "worker $PET_NODE_RANK is training"
until [ -e /done ]; do sleep 1; done
sleep 3
EOF
image pytorch null docker.io/pytorch/pytorch:2.7.1-cuda12.8-cudnn9-runtime

add_program "$work/kueue" "$4" /manager
out=$out/cpu user=65532:65532 image kueue '["/manager"]' "registry.k8s.io/kueue/kueue:v$5"

# DRA needs CDI, which the containerd 1.6 of Debian 12 lacks. That of Debian 13 runs on both.
mkdir -p "$work/apt/partial"
echo 'deb http://deb.debian.org/debian trixie main' >"$work/trixie.list"
apt=(-oDir::Etc::{SourceList=/dev/null,SourceParts="$work"} -oDir::{State::Lists,Cache}="$work/apt")
apt-get "${apt[@]}" update
unpack "${apt[@]}" containerd
install -t "$out/dra/bin" "$unpacked"/usr/bin/containerd{,-shim-runc-v2}
ln -s -t "$out/dra/bin" "$addons"/bin/{ctr,runc,kubelet}
ln -s -t "$out/dra" ../{cni,portmap,versions,images}
