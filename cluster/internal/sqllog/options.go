package sqllog

import (
	"cmp"
	"crypto/sha256"
	"fmt"
	"log/slog"
	"math"
	"regexp"
	"strings"
	"time"

	"github.com/leasemq/broker/cluster"
)

// defaultTruncateDelay protects a pg_dump that has taken its snapshot but not yet its locks. TRUNCATE would hide rows from
// it that were not trimmed as of that snapshot.
const defaultTruncateDelay = time.Minute

// Options configures a Log.
type Options struct {
	Driver         Driver
	URL            string        // if it lists several hosts, the one that accepts writes is used
	Name           string        // broker cluster name; clusters with different names can share a database
	Generation     uint32        // defaults to 1
	ReplaceEarlier bool          // allow Open to delete an earlier generation even if it holds records
	TruncateDelay  time.Duration // how long a table whose records have all been trimmed is kept; defaults to a minute
	AckTimeout     time.Duration // the lease duration, from which the timeouts derive; defaults to cluster.DefaultLease
	Eager          bool          // writers wait for readers, so readers must not wait for the next append
	Logger         *slog.Logger  // defaults to slog.Default()

	// RefreshURL, if set, returns URL with its current password. It must be safe for concurrent use.
	RefreshURL func() string
}

// CurrentURL returns the URL for a new connection.
func (o Options) CurrentURL() string {
	if o.RefreshURL == nil {
		return o.URL
	}
	return o.RefreshURL()
}

func (o Options) withDefaults() Options {
	o.Generation = cmp.Or(o.Generation, 1)
	o.TruncateDelay = cmp.Or(o.TruncateDelay, defaultTruncateDelay)
	o.AckTimeout = cmp.Or(o.AckTimeout, cluster.DefaultLease)
	o.Logger = cmp.Or(o.Logger, slog.Default())
	return o
}

// Grace returns how long an append may make no progress before it fails.
func (o Options) Grace() time.Duration { return cluster.GraceLeases * o.AckTimeout }

// LockSeconds returns how long the server must let a statement wait for a lock. A primary that gave up during a stall of
// the database's disk would lose its place in line to a standby that tries to take over.
func (o Options) LockSeconds() int { return max(2, int(math.Ceil(o.Grace().Seconds()))) }

var notAlphanumeric = regexp.MustCompile(`[^a-z0-9]`)

// Prefix returns the name prefix for a cluster's tables and procedures. To form a valid SQL identifier, it may
// have to simplify or shorten the cluster name. In that case it adds a hash of the original name, so that two clusters
// do not get the same prefix.
func (o Options) Prefix() string {
	name := o.Name
	plain := notAlphanumeric.ReplaceAllString(strings.ToLower(name), "")
	if plain = plain[:min(len(plain), 24)]; plain != name {
		sum := sha256.Sum256([]byte(name))
		plain = fmt.Sprintf("%s_%x", plain, sum[:6])
	}
	return "leasemq_" + plain
}
