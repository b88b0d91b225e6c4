# The configuration of the leasemq service. Package upgrades keep your changes to this file.
#
# Show the settings:  broker config show --config /etc/leasemq/broker.yaml
# Apply a change:     systemctl reload leasemq (queues, credentials, roles, policies and quotas)
#                     systemctl restart leasemq (all other settings)
# In a cluster:       broker definitions apply -c /etc/leasemq/broker.yaml (users, keys, roles, ACL, policies, quotas)
#
# The systemd unit sets the data directory to /var/lib/leasemq.

# This configuration has no authentication, so the broker accepts connections only from this machine.
# To serve other machines, generate a configuration with TLS and credentials: see 'broker init --help'.
listen: 127.0.0.1
