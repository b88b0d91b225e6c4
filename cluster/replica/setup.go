package replica

import (
	"iter"

	"github.com/leasemq/broker/cluster/internal/gossip"
	"github.com/leasemq/broker/cluster/internal/identity"
	"github.com/leasemq/broker/cluster/internal/raftlog/wal"
)

// SeedHosts returns the host of each valid gossip seed, which has the form "host" or "host:port".
func SeedHosts(seeds []string) []string { return gossip.SeedHosts(seeds) }

// ReadSecret reads the cluster secret from a file, and checks it as [ParseSecret] does.
func ReadSecret(path string) ([]byte, error) { return identity.ReadSecret(path) }

// ParseSecret trims surrounding white space from a cluster secret and checks its length. Errors refer to the secret by
// name.
func ParseSecret(name string, text []byte) ([]byte, error) { return identity.ParseSecret(name, text) }

// DatabaseAddress validates a database URL and returns its hosts and database name, such as
// "db1:5432,db2:5432/app". Neither the result nor the error contains the password.
func DatabaseAddress(url string) (string, error) { return driverFor(url).Address(url) }

// StoredRecords yields the sequence number and data of each intact log record in the log directory of a stopped node. It
// reads the given log generation, or the newest one if generation is 0. An unreadable record leaves a gap in the
// sequence numbers.
func StoredRecords(dir string, generation uint32) iter.Seq2[uint64, []byte] {
	return wal.StoredRecords(dir, generation)
}
