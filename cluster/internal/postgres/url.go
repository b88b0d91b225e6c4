package postgres

import (
	"cmp"
	"errors"
	"fmt"
	"io/fs"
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
	for _, parameter := range []string{"sslrootcert", "sslcert", "sslkey"} {
		// The parser reports a file that cannot be opened, unless it does not need that file.
		err := textfile.CheckRawPEM(fileOf(url, parameter))
		if _, unopened := errors.AsType[*fs.PathError](err); err != nil && !unopened {
			return nil, fmt.Errorf("%s: %w", parameter, err)
		}
	}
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

// fileOf returns the path that a connection string or the environment gives for a parameter. The parser does not reveal it.
func fileOf(connection, parameter string) string {
	m := regexp.MustCompile(`\b` + parameter + `\s*=\s*('[^']*'|[^&\s]+)`).FindStringSubmatch(connection)
	if m == nil {
		return os.Getenv("PG" + strings.ToUpper(parameter))
	}
	path, _ := url.PathUnescape(strings.Trim(m[1], "'"))
	return path
}

// keyHasPassphrase reports whether the client key of a connection string is encrypted.
func keyHasPassphrase(connection string) bool {
	text, _ := textfile.ReadPEM(fileOf(connection, "sslkey")) // an unreadable key has another problem
	return textfile.HasPassphrase(text)
}

// misplacedPassword reports whether a typing mistake in the URL may have put the password into the host, database or
// user name. Those names appear in logs. Typical mistakes are an unescaped "@" or "/" in the password, and a wrong
// separator before the password parameter.
func misplacedPassword(config *pgxpool.Config) bool {
	c := config.ConnConfig
	return strings.Contains(c.Host+c.Database, "@") || strings.Contains(c.Host+c.Database+c.User, "password=")
}
