# shellcheck shell=bash
# The programs that share a node with the proxy. The test calls these functions in its own network and mount namespaces.

# Overlays the unpacked packages. The test has mounted an empty /run, so nothing is written to the host.
install_firewalls() {
    local directory
    # The overlay hides the mount with which the test has selected a variant of iptables.
    cp "$(command -v iptables)" /run/iptables
    for directory in usr etc; do
        mkdir -p /run/$directory/{upper,work}
        mount -t overlay overlay /$directory \
            -o "lowerdir=${FIREWALLS_ROOT:?run hack/test-real.sh}/$directory:/$directory,upperdir=/run/$directory/upper,workdir=/run/$directory/work"
    done
    mount --bind /run/iptables "$(command -v iptables)"
    # This hides the host's own configuration.
    for directory in /etc/ufw /etc/firewalld; do
        mount -t tmpfs tmpfs $directory -o mode=755
        cp -r "$FIREWALLS_ROOT$directory" /etc
    done
}

# iptables-nft recreates its base chains for this, which moves them ahead of other chains with the same priority.
save_and_restore() {
    iptables-save >/run/rules
    iptables-restore </run/rules
}

start_ufw() {
    install_firewalls
    cp /usr/share/ufw/{ufw.conf,iptables/*.rules} /etc/ufw
    sed -i /^IPT_SYSCTL=/d /etc/default/ufw
    ufw --force enable
}

start_firewalld() {
    install_firewalls
    # A session bus needs no user account, and has no system services to start.
    dbus-daemon --session --fork --address="$DBUS_SYSTEM_BUS_ADDRESS"
    firewalld --nofork --nopid --log-target=console --log-file=/run/firewalld.log &
    until firewall-cmd --state; do kill -0 $!; done
}
export DBUS_SYSTEM_BUS_ADDRESS=unix:path=/run/firewalld-bus

# The host port 80 leads to another port of the pod than the Services do.
start_portmap() {
    CNI_COMMAND=ADD CNI_CONTAINERID=pod CNI_NETNS=/run/netns/pod CNI_IFNAME=eth0 CNI_PATH=/nonexistent \
        "${CONTAINER_RUNTIME_ROOT:?run hack/test-real.sh}/usr/lib/cni/portmap" <<END
{"cniVersion": "1.0.0", "name": "pods", "type": "portmap",
 "runtimeConfig": {"portMappings": [{"hostPort": 80, "containerPort": 8081, "protocol": "tcp"}]},
 "prevResult": {"cniVersion": "1.0.0", "ips": [{"address": "10.244.1.2/24"}]}}
END
}

start_ban() {
    iptables -I FORWARD -s 192.0.2.2 -j DROP
    iptables -I INPUT -s 192.0.2.2 -j DROP
}

start_nat_ban() { iptables -t nat -I PREROUTING -s 192.0.2.2 -j RETURN; }

# The remaining functions imitate a program's rules.

# A policy denies all traffic to the pod. The node's own traffic gets another source, unless the proxy has masqueraded it.
start_calico() {
    iptables-restore --noflush <<END
*filter
:cali-FORWARD -
:cali-cidr-block -
:cali-to-pod -
-I FORWARD -j cali-FORWARD
-A cali-FORWARD -o to-pod -j cali-to-pod
-A cali-FORWARD -j cali-cidr-block
-A cali-cidr-block -d 10.96.0.0/16 -j DROP
-A cali-to-pod -j DROP
COMMIT
*nat
:cali-PREROUTING -
-I PREROUTING -j cali-PREROUTING
-A POSTROUTING -o to-pod -m addrtype --src-type LOCAL -j SNAT --to-source 192.0.2.9
COMMIT
END
}

# A container publishes port 80, and the administrator has closed the load balancer in DOCKER-USER.
start_docker() {
    iptables-restore --noflush <<END
*filter
:FORWARD DROP
:DOCKER-USER -
-I FORWARD -p tcp -m multiport --ports 8081 -j ACCEPT
-I FORWARD -j DOCKER-USER
-A DOCKER-USER -m conntrack --ctorigdst 192.0.2.9 -j DROP
-A DOCKER-USER -j RETURN
COMMIT
*nat
:DOCKER -
-A PREROUTING -m addrtype --dst-type LOCAL -j DOCKER
-A OUTPUT ! -d 127.0.0.0/8 -m addrtype --dst-type LOCAL -j DOCKER
-I POSTROUTING -s 172.17.0.0/16 ! -o docker0 -j MASQUERADE
-A DOCKER -p tcp --dport 80 -j DNAT --to-destination 10.244.1.2:8081
COMMIT
END
}

start_tailscale() {
    local chain
    for chain in INPUT FORWARD; do
        iptables -N ts-$chain
        iptables -A ts-$chain -s 100.64.0.0/10 ! -i tailscale0 -j DROP
        iptables -I $chain -j ts-$chain
    done
}

# A process on the node takes over a cluster IP.
start_node_local_dns() {
    ip address add 10.96.0.77/32 dev lo
    iptables -t raw -I PREROUTING -d 10.96.0.77 -j NOTRACK
    iptables -t raw -I OUTPUT -d 10.96.0.77 -j NOTRACK
    iptables -t raw -I OUTPUT -s 10.96.0.77 -j NOTRACK
}
