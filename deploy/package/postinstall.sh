#!/bin/sh
# Restarts a running service after an upgrade. A new installation neither enables nor starts the service, so that the
# administrator can configure it first.
set -e

if [ -d /run/systemd/system ]; then
	systemctl daemon-reload || true
	systemctl try-restart leasemq.service || echo "leasemq did not restart: see 'journalctl -u leasemq'" >&2
fi
