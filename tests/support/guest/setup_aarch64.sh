#!/bin/sh
# Configures the ARM guest. It runs once on the host, in the new root directory.
#
# The host cannot run the packages' installation scripts, so the packages are only unpacked. This
# script creates the few files that they would have made. A shell script replaces systemd.
set -eu

mkdir -p opt
cp usr/share/base-passwd/group.master etc/group
cp usr/share/base-passwd/passwd.master etc/passwd
echo 'sshd:*:100:65534::/run/sshd:/usr/sbin/nologin' >>etc/passwd
ssh-keygen -q -t ed25519 -N '' -C guest -f etc/ssh/ssh_host_ed25519_key
cat >etc/ssh/sshd_config <<END
Include /etc/ssh/sshd_config.d/*.conf
SetEnv PATH=/opt/intertie/bin:/usr/sbin:/usr/bin
END
/usr/sbin/depmod --basedir . "$(ls usr/lib/modules)"

rm -f usr/sbin/init
cat >usr/sbin/init <<'END'
#!/bin/sh
export PATH=/usr/sbin:/usr/bin
mount -t devtmpfs devtmpfs /dev
mkdir -p /dev/pts /dev/shm /run/sshd
ln -s /proc/self/fd /dev/fd
ln -s /proc/self/fd/0 /dev/stdin
mount -t proc proc /proc
mount -t sysfs sysfs /sys
mount -t devpts devpts /dev/pts
mount -t tmpfs tmpfs /dev/shm
mount -t cgroup2 cgroup2 /sys/fs/cgroup
modprobe --all virtio_pci virtio_net virtio_rng tun
chmod 666 /dev/net/tun
ip link set lo up
ip link set eth0 up
ip address add 10.0.2.15/24 dev eth0
exec catatonit -- /usr/sbin/sshd -D -e
END
chmod 755 usr/sbin/init
