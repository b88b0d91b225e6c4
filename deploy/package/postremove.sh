#!/bin/sh
# Makes systemd forget the removed unit. The data in /var/lib/leasemq and the user that owns it are always kept.
set -e

if [ -d /run/systemd/system ]; then
	systemctl daemon-reload || true
fi
