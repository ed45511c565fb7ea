# Process 1 of the sandbox: starts Kubernetes, and exits at the end of its standard input. The kernel
# then kills all other processes, and removes the mounts, links and firewall rules.
set -eu
[ $$ = 1 ] || { echo "error: this script runs only in the sandbox of node.py" >&2; exit 1; }
address=10.244.0.1
config=/tmp/.kube/config

mount_cgroups() {
    mount -t tmpfs none /sys/fs/cgroup
    for controllers in $(cut -d: -f2 /proc/self/cgroup); do
        mount --mkdir -t cgroup -o "$controllers" none "/sys/fs/cgroup/${controllers#name=}"
    done
}

mount_directories() {
    # /proc/sys is read-only. The kubelet requires these host-wide values, so it gets plain files.
    for setting in vm/{overcommit_memory=1,panic_on_oom=0} kernel/{panic=10,panic_on_oops=1} \
        kernel/keys/root_max{keys=1000000,bytes=25000000}; do
        file=$(mktemp)
        echo "${setting#*=}" > "$file"
        mount --bind "$file" "/proc/sys/${setting%=*}"
    done
    mount --bind /proc/sys/net /proc/sys/net
    mount -o remount,bind,rw /proc/sys/net
    mount --bind /mnt/tools /usr/local/bin
    ln -s null /dev/kmsg
    for directory in /var/lib/{cni,containerd,kubelet} /var/log /etc/cni/net.d; do
        mkdir -p "/mnt$directory"
        mount --mkdir --bind "/mnt$directory" "$directory"
    done
    mount --make-rshared /
}

configure_network() {
    hostname node
    rm -f /etc/resolv.conf
    echo "$address node" >> /etc/hosts
    echo "nameserver $address" > /etc/resolv.conf
    # A fixed MAC address: by default it changes as pods come and go.
    ip link add cni0 address 02:00:00:00:00:01 up type bridge
    ip address add $address/24 dev cni0
    ip route add 10.96.0.0/24 dev cni0
    sysctl -qw net.bridge.bridge-nf-call-iptables=1 net.ipv4.ip_forward=1
    cat > /etc/cni/net.d/pods.conf <<END
{"cniVersion": "1.0.0", "name": "pods", "type": "bridge", "bridge": "cni0", "isDefaultGateway": true,
 "hairpinMode": true, "ipam": {"type": "host-local", "subnet": "10.244.0.0/24"}}
END
}

write_configuration() {
    cat > containerd.toml <<END
version = 2
[plugins."io.containerd.grpc.v1.cri"]
sandbox_image = "localhost/pause:1"
restrict_oom_score_adj = true
disable_apparmor = true
cni.bin_dir = "/usr/lib/cni"
END
    cat > kubelet.yaml <<END
apiVersion: kubelet.config.k8s.io/v1beta1
kind: KubeletConfiguration
authentication: {anonymous: {enabled: true}, webhook: {enabled: false}}
authorization: {mode: AlwaysAllow}
cgroupsPerQOS: false
clusterDNS: [$address]
clusterDomain: cluster.local
enforceNodeAllocatable: []
evictionHard: {memory.available: 1Mi}
failSwapOn: false
imageGCHighThresholdPercent: 100
localStorageCapacityIsolation: false
maxOpenFiles: 4096
oomScoreAdj: 0
syncFrequency: 10s
END
    # As with kubeadm, the name of a replaced pod has its old address for up to 30 seconds.
    cat > Corefile <<END
. {
    kubernetes cluster.local {
        kubeconfig $config test
        ttl 30
    }
    cache 30
}
END
    install -D -m 600 /dev/null $config
    cat > $config <<END
clusters: [{name: test, cluster: {server: "https://$address:6443", insecure-skip-tls-verify: true}}]
users: [{name: test, user: {token: test}}]
contexts: [{name: test, context: {cluster: test, user: test, namespace: storage}}]
current-context: test
END
    echo test,admin,1,system:masters > tokens
    openssl genrsa -out accounts.key 2048
}

start() { # COMMAND...
    { "$@" > "/var/log/$1.log" 2>&1 || tail --verbose "/var/log/$1.log" >&2; } &
}

start_kubernetes() {
    start containerd --config containerd.toml
    start etcd --unsafe-no-fsync
    start kube-apiserver --etcd-servers http://127.0.0.1:2379 --cert-dir . --advertise-address $address \
        --token-auth-file tokens --authorization-mode RBAC --service-cluster-ip-range 10.96.0.0/24 \
        --service-account-{key,signing-key}-file=accounts.key --service-account-issuer https://node \
        --enable-priority-and-fairness=false --disable-admission-plugins TaintNodesByCondition
    until curl -fsko /dev/null -H 'Authorization: Bearer test' https://$address:6443/readyz; do sleep 1; done
    start kube-controller-manager --kubeconfig $config --leader-elect=false --secure-port 0 \
        --root-ca-file apiserver.crt --controllers statefulset,disruption,endpoint,endpointslice \
        --controllers persistentvolume-binder,pvc-protection,garbagecollector,root-ca-cert-publisher
    start kube-scheduler --kubeconfig $config --leader-elect=false --secure-port 0
    start kubelet --kubeconfig $config --config kubelet.yaml --node-ip $address
    start kube-proxy --kubeconfig $config --oom-score-adj 0 --conntrack-max-per-core 0
    start coredns
}

cd /tmp
mount_cgroups
mount_directories
configure_network
write_configuration
start_kubernetes &
cat > /dev/null
