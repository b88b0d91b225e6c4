#!/bin/sh
# Stops and disables the service when the package is removed, but not when it is upgraded.
set -e

# For a removal, dpkg passes "remove" and rpm passes 0.
case "$1" in
remove | 0)
	if [ -d /run/systemd/system ]; then
		systemctl stop leasemq.service || true
	fi
	if command -v systemctl >/dev/null; then
		systemctl disable leasemq.service || true
	fi
	;;
esac
