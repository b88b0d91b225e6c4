package postgres

import (
	"cmp"
	"errors"
	"fmt"
	"net"
	"net/url"
	"os"
	"regexp"
	"slices"
	"strconv"
	"strings"

	"github.com/jackc/pgx/v5/pgxpool"

	"github.com/leasemq/broker/internal/textfile"
)

// Address implements sqllog.Driver. The URL is a libpq connection string.
func (Driver) Address(url string) (string, error) {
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
	if err != nil && strings.Contains(err.Error(), "failed to configure TLS") && keyHasPassphrase(url) {
		return nil, fmt.Errorf("sslkey: %w", textfile.ErrPassphrase)
	}
	// The parser's error can quote the password, so it is not returned.
	if err != nil || misplacedPassword(config) {
		return nil, errors.New("invalid PostgreSQL URL: use postgres://USER:PASSWORD@HOST:PORT/DATABASE, " +
			"percent-encode special characters, and check the parameters and any certificate files")
	}
	return config, nil
}

var keyParameter = regexp.MustCompile(`\bsslkey\s*=\s*('[^']*'|[^&\s]+)`)

// keyHasPassphrase reports whether the client key of a connection string is encrypted. The parser reveals neither that
// nor the key's path.
func keyHasPassphrase(connection string) bool {
	path := os.Getenv("PGSSLKEY")
	if m := keyParameter.FindStringSubmatch(connection); m != nil {
		path, _ = url.PathUnescape(strings.Trim(m[1], "'"))
	}
	text, _ := textfile.ReadPEM(path) // an unreadable key has another problem
	return textfile.HasPassphrase(text)
}

// misplacedPassword reports whether a typing mistake in the URL may have put the password into the host, database or
// user name. Those names appear in logs. Typical mistakes are an unescaped "@" or "/" in the password, and a wrong
// separator before the password parameter.
func misplacedPassword(config *pgxpool.Config) bool {
	c := config.ConnConfig
	return strings.Contains(c.Host+c.Database, "@") || strings.Contains(c.Host+c.Database+c.User, "password=")
}
