package postgres

import (
	"cmp"
	"crypto/sha256"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/jackc/pgx/v5/pgxpool"

	"github.com/leasemq/broker/cluster"
)

const defaultMaxBytes = 8 << 30

// Options configures a Log.
type Options struct {
	// URL is a libpq connection string. If it lists several hosts, the one that accepts writes is used.
	URL            string
	Name           string        // broker cluster name; clusters with different names can share a database
	Generation     uint32        // defaults to 1
	ReplaceEarlier bool          // allow Open to delete an earlier generation even if it holds records
	MaxBytes       int64         // size limit of the untrimmed records; defaults to 8 GiB
	AckTimeout     time.Duration // how long an append is retried; defaults to cluster.DefaultLease
	Eager          bool          // writers wait for readers, so readers must not wait for the next append
	Logger         *slog.Logger  // defaults to slog.Default()
}

func (o Options) withDefaults() Options {
	o.Generation = cmp.Or(o.Generation, 1)
	o.MaxBytes = cmp.Or(o.MaxBytes, defaultMaxBytes)
	o.AckTimeout = cmp.Or(o.AckTimeout, cluster.DefaultLease)
	o.Logger = cmp.Or(o.Logger, slog.Default())
	return o
}

// objectPrefix returns the name prefix for a cluster's tables and procedures. To form a valid SQL identifier, it may
// have to simplify or shorten the cluster name. In that case it adds a hash of the original name, so that two clusters
// do not get the same prefix.
func objectPrefix(name string) string {
	plain := regexp.MustCompile(`[^a-z0-9]`).ReplaceAllString(strings.ToLower(name), "")
	if plain = plain[:min(len(plain), 24)]; plain != name {
		sum := sha256.Sum256([]byte(name))
		plain = fmt.Sprintf("%s_%x", plain, sum[:6])
	}
	return "leasemq_" + plain
}

// Address validates a connection string and returns its hosts and database name, such as "db1:5432,db2:5432/app".
// Neither the result nor the error contains the password.
func Address(url string) (string, error) {
	config, err := parseURL(url)
	if err != nil {
		return "", err
	}
	c := config.ConnConfig
	hosts := []string{net.JoinHostPort(c.Host, strconv.Itoa(int(c.Port)))}
	for _, f := range c.Fallbacks {
		hosts = append(hosts, net.JoinHostPort(f.Host, strconv.Itoa(int(f.Port))))
	}
	return strings.Join(slices.Compact(hosts), ",") + "/" + cmp.Or(c.Database, c.User), nil
}

func parseURL(url string) (*pgxpool.Config, error) {
	config, err := pgxpool.ParseConfig(url)
	// The parser's error can quote the password, so it is not returned.
	if err != nil || misplacedPassword(config) {
		return nil, errors.New("invalid PostgreSQL URL: use postgres://USER:PASSWORD@HOST:PORT/DATABASE, " +
			"percent-encode special characters, and check the parameters and any certificate files")
	}
	return config, nil
}

// misplacedPassword reports whether a typing mistake in the URL may have put the password into the host, database or
// user name. Those names appear in logs. Typical mistakes are an unescaped "@" or "/" in the password, and a wrong
// separator before the password parameter.
func misplacedPassword(config *pgxpool.Config) bool {
	c := config.ConnConfig
	return strings.Contains(c.Host+c.Database, "@") || strings.Contains(c.Host+c.Database+c.User, "password=")
}
