#!/bin/sh
# Configures the Debian 11 guest. It runs once, in a chroot of the new root file system.
set -eu

useradd --create-home --shell /bin/bash --uid 1000 ann
echo 'PATH=/opt/intertie/bin:/usr/sbin:/usr/bin:/sbin:/bin' >/etc/environment

# There is no default route, so the guest has no internet.
cat >/etc/systemd/network/ethernet.network <<END
[Match]
Name=eth0

[Network]
Address=10.0.2.15/24
LinkLocalAddressing=no
END
systemctl enable systemd-networkd
systemctl mask apt-daily.timer apt-daily-upgrade.timer fstrim.timer getty.target
: >/etc/fstab
