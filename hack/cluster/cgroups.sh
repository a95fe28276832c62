# shellcheck shell=bash
# Private cgroups below the caller's own, on cgroup v1. A file lists their directories, so that another process can remove them.

# Prints the directory name, the mount options and this process's cgroup for each hierarchy.
hierarchies() {
    local options path
    while IFS=: read -r _ options path; do
        case $options in
            '') [ ! -d /sys/fs/cgroup/unified ] || echo "unified - $path" ;;
            name=*) echo "${options#name=} none,$options $path" ;;
            *) echo "$options $options $path" ;;
        esac
    done </proc/self/cgroup
}

# enter_cgroups NAME LIST: moves this shell into new cgroups.
enter_cgroups() {
    local name path group
    while read -r name _ path; do
        group=/sys/fs/cgroup/$name${path%/}/$1
        mkdir "$group"
        echo "$group" >>"$2"
        if [ "$name" = cpuset ]; then
            cat "$group/../cpuset.cpus" >"$group/cpuset.cpus"
            cat "$group/../cpuset.mems" >"$group/cpuset.mems"
        fi
        echo "$BASHPID" >"$group/cgroup.procs"
    done <<<"$(hierarchies)"
}

# Replaces /sys, so that it shows only the links and cgroups of the caller's new namespaces.
mount_private_sys() {
    local groups name options
    groups=$(hierarchies)
    umount --lazy /sys # not just covered: runc and the kubelet look for cgroups in the list of mounts
    mount -t sysfs sysfs /sys
    mount -t tmpfs tmpfs /sys/fs/cgroup
    while read -r name options _; do
        mkdir "/sys/fs/cgroup/$name"
        case $name in
            unified) mount -t cgroup2 cgroup2 /sys/fs/cgroup/unified ;;
            *) mount -t cgroup -o "$options" cgroup "/sys/fs/cgroup/$name" ;;
        esac
    done <<<"$groups"
}

# remove_cgroups LIST: fails until all of their processes have exited.
remove_cgroups() {
    local group status=0
    [ -e "$1" ] || return 0
    while read -r group; do
        [ -d "$group" ] || continue
        # runc briefly freezes a container to signal it. If runc is killed meanwhile, the container cannot die until it is thawed.
        find "$group" -name freezer.state -exec tee {} + <<<THAWED || true
        find "$group" -depth -type d -delete || status=1
    done <"$1"
    return "$status"
}
