package configs

import (
	"net"
	"regexp"
	"slices"
	"strings"
)

var clusterNamePattern = regexp.MustCompile(`^[A-Za-z0-9_-]+$`)

// cluster validates the cluster settings.
func (k *checker) cluster(c Config) {
	s := c.Cluster
	if len(s.Name) > 64 || !clusterNamePattern.MatchString(s.Name) {
		k.fail("cluster.name", "invalid name %q: use 1-64 letters, digits, hyphens or underscores", s.Name)
	}
	if !c.Clustered() {
		for _, f := range []struct {
			key string
			set bool
		}{
			{"cluster.join", len(s.Join) > 0},
			{"cluster.witness", s.Witness},
			{"cluster.database_url", s.DatabaseURL != ""},
			{"cluster.shard", s.Shard != 0},
			{"cluster.shard_count", s.ShardCount > 1},
		} {
			if f.set {
				k.fail(f.key, "requires node.name (--node)")
			}
		}
		return
	}
	if !ValidNodeName(c.Node.Name) {
		k.fail("node.name", "invalid name %q: use 1-64 letters, digits, dots, hyphens or underscores, "+
			"starting and ending with a letter or digit", c.Node.Name)
	}
	if s.Secret != "" && s.SecretFile != "" {
		k.fail("cluster.secret", "set either secret or secret_file, not both")
	}
	if s.ExtraSecretFile != "" && s.SecretFile == "" && s.Secret == "" {
		k.fail("cluster.extra_secret_file", "requires cluster.secret_file or cluster.secret")
	}
	if c.Storage.InMemory {
		k.fail("storage.in_memory", "a cluster node must store its state on disk")
	}
	if c.Storage.Sync != "commit" {
		k.fail("storage.sync", "%q is only for standalone nodes; use cluster.ack in a cluster", c.Storage.Sync)
	}
	host := strings.Trim(s.Advertise, "[]")
	if s.Advertise != "" && (checkHost(host) != nil || net.ParseIP(host).IsUnspecified()) {
		k.fail("cluster.advertise", "other nodes cannot connect to %q: "+
			"use this node's host name or IP address, without a port", s.Advertise)
	}
	if single := s.DatabaseURL != "" && s.Shard == 0 && s.ShardCount <= 1; len(s.Join) == 0 && !single {
		k.fail("cluster.join", "list the gossip addresses of the nodes, including this one")
	}
	k.database(s)
	k.clusterAddresses(c)
}

// database validates the settings for a log in a database. Its errors never quote the URL, which may hold a password.
func (k *checker) database(s Cluster) {
	const key = "cluster.database_url"
	if s.DatabaseURL == "" {
		return
	}
	scheme, rest, _ := strings.Cut(string(s.DatabaseURL), "://")
	switch at := strings.LastIndexByte(rest, '@'); {
	case !slices.Contains([]string{"postgres", "postgresql", "mysql"}, scheme):
		k.fail(key, "not a URL such as postgres://USER@HOST:PORT/DATABASE or mysql://USER@HOST:PORT/DATABASE")
	case at >= 0 && strings.ContainsAny(rest[:at], "/?#@"):
		// The user name or password seems to contain a special character that is not percent-encoded. The URL parser
		// would mistake part of the password for the host or database name, and those names appear in error messages.
		// Reject the URL to avoid leaking the password.
		k.fail(key, "percent-encode special characters in the user name, password and parameters, "+
			"such as %%2F for / and %%40 for @")
	}
	if s.Witness {
		k.fail("cluster.witness", "a witness is not needed when a database stores the log")
	}
}

// clusterAddresses validates the addresses of the listeners for other nodes.
func (k *checker) clusterAddresses(c Config) {
	s := c.Cluster
	log := k.clusterAddress("cluster.listen", s.Listen, c)
	gossip := k.clusterAddress("cluster.gossip_listen", s.GossipListen, c)
	if host, _, err := net.SplitHostPort(gossip); err == nil {
		c.Listen = host // the relay's default host
	}
	relay := k.clusterAddress("cluster.relay_listen", s.RelayListen, c)
	if relay == "" || strings.HasSuffix(relay, ":0") || s.Witness { // a witness has no relay listener
		return
	}
	switch relay {
	case gossip:
		k.fail("cluster.relay_listen", "%s is also used by cluster.gossip_listen; change one of them", relay)
	case log:
		k.fail("cluster.relay_listen", "%s is also used by cluster.listen; change one of them", relay)
	}
}

// clusterAddress validates the address of a cluster listener, and returns it as HOST:PORT, or "" if it is malformed.
// Without a cluster secret, only loopback addresses are allowed.
func (k *checker) clusterAddress(key, given string, c Config) string {
	addr, err := c.Resolve(given)
	if err != nil {
		k.fail(key, "%w", err)
		return ""
	}
	host, _, _ := net.SplitHostPort(addr) // Resolve has checked the form
	if !loopback(host) && c.Cluster.SecretFile == "" && c.Cluster.Secret == "" {
		k.fail(key, "%s can be reached from other machines: set cluster.secret_file", addr)
	}
	return addr
}

var nodeNamePattern = regexp.MustCompile(`^[A-Za-z0-9]([A-Za-z0-9._-]*[A-Za-z0-9])?$`)

// ValidNodeName reports whether name is a valid value of node.name.
func ValidNodeName(name string) bool {
	return len(name) <= 64 && nodeNamePattern.MatchString(name)
}
