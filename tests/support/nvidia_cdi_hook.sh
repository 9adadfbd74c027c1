#!/bin/sh -e
# A stand-in for nvidia-cdi-hook of NVIDIA's container toolkit 1.18, after cmd/nvidia-cdi-hook and
# internal/ldconfig. It runs in the container's mount namespace, before the root changes.
PATH=/usr/sbin:/usr/bin:/sbin:/bin
bundle=$(sed -n 's/.*"bundle": *"\([^"]*\)".*/\1/p')
root=$bundle/rootfs

add_directory() {
    mkdir -p "$root/etc/ld.so.conf.d"
    echo "$2" >"$root/etc/ld.so.conf.d/$1.conf"
    chmod 644 "$root/etc/ld.so.conf.d/$1.conf"
}

case $1 in
create-symlinks) # --link TARGET::LINK
    ln -sf "${3%%::*}" "$root${3##*::}"
    ;;
enable-cuda-compat) # --host-driver-version=VERSION. It does not look at the GPU.
    driver=${2#*=}
    for library in "$root"/usr/local/cuda/compat/libcuda.so.*.*; do
        version=${library##*libcuda.so.}
        if [ -e "$library" ] && [ "${version%%.*}" -gt "${driver%%.*}" ]; then
            add_directory 00-compat /usr/local/cuda/compat
        fi
    done
    ;;
update-ldcache) # --folder DIRECTORY
    add_directory 00-nvcr "$3"
    unshare --mount --pid --net --fork mount -t proc proc "$root/proc"
    ldconfig -r "$root" -f /etc/ld.so.conf -C /etc/ld.so.cache
    ;;
disable-device-node-modification)
    # The real hook covers /proc/driver/nvidia/params, which exists only with the kernel module.
    mount -t tmpfs tmpfs "$root/proc/driver"
    ;;
esac
