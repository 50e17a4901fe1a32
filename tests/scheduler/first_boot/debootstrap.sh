#!/bin/sh
# Installs Debian with cloud-init into a folder, for test_boot.py: debootstrap.sh FOLDER. Needs root and a Debian mirror.
set -eu
[ -e "$1/.complete" ] && exit 0
# debootstrap resolves no virtual packages, so python3-cffi-backend is named. cloud-init sets ConfigDrive's routes with net-tools.
debootstrap --variant=minbase \
    --include=linux-image-cloud-amd64,systemd-sysv,udev,ifupdown,iproute2,net-tools,openssh-server,sudo,cloud-init,cloud-guest-utils,python3-cffi-backend \
    bookworm "$1"
rm -f "$1"/var/cache/apt/archives/*.deb "$1/etc/resolv.conf"
echo debian > "$1/etc/hostname"
echo 'LABEL=root / ext4 defaults 0 1' > "$1/etc/fstab"
echo 'datasource_list: [NoCloud, ConfigDrive, None]' > "$1/etc/cloud/cloud.cfg.d/95-sources.cfg"
touch "$1/.complete"
