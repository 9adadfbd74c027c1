#!/bin/sh
# Runs a Kubernetes control plane and one node. It is PID 1 in new cgroup, network, mount, PID, UTS
# and IPC namespaces, so the cluster ends with it. cluster.py writes the configuration files into
# the working directory and creates the interface eth0.
set -eu
NET=$1
HERE=$PWD
NODE=$NET.0.2

hostname node
if [ -e /sys/fs/cgroup/cgroup.controllers ]; then
    # cgroup v2 allows controllers only in a cgroup that has no processes of its own.
    mkdir /sys/fs/cgroup/init
    echo 0 >/sys/fs/cgroup/init/cgroup.procs
fi
mount -t tmpfs tmpfs /run
for directory in /var/lib /var/log; do
    mkdir -p "host$directory"
    mount --bind "host$directory" "$directory"
done
mount --make-rshared /

# The kubelet writes these machine-wide settings unless they already have the values that it wants.
for setting in vm/overcommit_memory=1 vm/panic_on_oom=0 kernel/panic=10 kernel/panic_on_oops=1 \
    kernel/keys/root_maxkeys=1000000 kernel/keys/root_maxbytes=25000000; do
    file=$(mktemp -p /run)
    echo "${setting#*=}" >"$file"
    mount --bind "$file" "/proc/sys/${setting%=*}"
done

until ip link show eth0 >/dev/null 2>&1; do sleep 0.1; done
ip link set lo up
ip address add "$NODE/30" dev eth0
ip link set eth0 up
ip route add default via "$NET.0.1"
echo 1 >/proc/sys/net/ipv4/ip_forward

openssl genrsa -out accounts.key
start() { "$@" >"$HERE/$1.log" 2>&1 & }
start etcd --data-dir /run/etcd
start containerd --config containerd.toml
start kube-apiserver --etcd-servers http://127.0.0.1:2379 --cert-dir "$HERE/pki" \
    --advertise-address "$NODE" --service-cluster-ip-range "$NET.2.0/24" \
    --token-auth-file tokens.csv --authorization-mode Node,RBAC --allow-privileged \
    --service-account-key-file accounts.key --service-account-signing-key-file accounts.key \
    --service-account-issuer https://kubernetes.default.svc \
    --kubelet-preferred-address-types InternalIP
until kubectl get --raw /readyz >/dev/null 2>&1; do sleep 0.5; done
start kube-controller-manager --kubeconfig kubeconfig --leader-elect=false \
    --service-account-private-key-file accounts.key --root-ca-file pki/apiserver.crt
start kube-scheduler --kubeconfig kubeconfig --leader-elect=false
start kube-proxy --kubeconfig kubeconfig --cluster-cidr "$NET.1.0/24" --oom-score-adj 0 \
    --conntrack-max-per-core 0
start coredns -conf Corefile
start kubelet --config kubelet.json --kubeconfig kubeconfig --node-ip "$NODE"
wait
