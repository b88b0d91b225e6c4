#!/bin/sh
# Creates the service's user before the files are unpacked, because the configuration file belongs to its group.
set -e

getent group leasemq >/dev/null || groupadd --system leasemq
getent passwd leasemq >/dev/null || useradd --system --gid leasemq --comment 'LeaseMQ message broker' \
	--home-dir /var/lib/leasemq --no-create-home --shell /usr/sbin/nologin leasemq
