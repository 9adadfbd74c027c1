#!/bin/sh
# Configures the x86-64 guest. It runs once, in a chroot of the new root file system.
set -eu

useradd --create-home --shell /bin/bash --uid 1000 ann
echo 'ann ALL=(ALL) NOPASSWD: ALL' >/etc/sudoers.d/ann
echo 'PATH=/opt/intertie/bin:/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin' >/etc/environment

# There is no default route, so the guest reaches only the host's loopback (10.0.2.2).
cat >/etc/systemd/network/ethernet.network <<END
[Match]
Name=eth0 vec0

[Network]
Address=10.0.2.15/24
LinkLocalAddressing=no
END
systemctl enable systemd-networkd nftables

# Tests need the programs of these packages, but not their services. Timers would use the CPU.
systemctl disable etcd haproxy nfs-server nfs-blkmap nfs-client.target rpcbind rpcbind.socket
systemctl mask apt-daily.timer apt-daily-upgrade.timer dpkg-db-backup.timer fstrim.timer
systemctl mask getty.target

# Debian installs the modules of User-mode Linux where modprobe does not look.
ln -s /usr/lib/uml/modules/* /usr/lib/modules/

# The journal must survive a reboot, to show what happened during the shutdown.
mkdir -p /var/log/journal
: >/etc/fstab
