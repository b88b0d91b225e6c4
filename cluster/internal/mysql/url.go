package mysql

import (
	"cmp"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"net"
	"net/url"
	"regexp"
	"slices"
	"strings"
	"time"

	"github.com/go-sql-driver/mysql"

	"github.com/leasemq/broker/cluster/internal/sqllog"
	"github.com/leasemq/broker/internal/textfile"
)

// Address implements sqllog.Driver. The URL has the form mysql://USER:PASSWORD@HOST:PORT,HOST:PORT/DATABASE?PARAMETERS.
func (Driver) Address(url string) (string, error) {
	configs, err := parseURL(url)
	if err != nil {
		return "", err
	}
	var hosts []string
	for _, c := range configs {
		hosts = append(hosts, c.Addr)
	}
	return strings.Join(hosts, ",") + "/" + configs[0].DBName, nil
}

var urlPattern = regexp.MustCompile(`^(mysql://[^@/?#]+@)([^@/?#]+)(/[^@/?#&=]+(?:\?[^@#]*)?)$`)

// parseURL returns a configuration for each host in a URL, and reads the certificates that the URL names. Its errors
// quote no part of the URL, because a typing mistake can put the password anywhere.
func parseURL(text string) (configs []*mysql.Config, err error) {
	invalid := errors.New("invalid MySQL URL: use mysql://USER:PASSWORD@HOST:PORT/DATABASE, " +
		"and percent-encode special characters")
	// Package url accepts only one host, so it parses the URL without the list of hosts.
	parts := urlPattern.FindStringSubmatch(text)
	if parts == nil {
		return nil, invalid
	}
	u, err := url.Parse(parts[1] + parts[3])
	if err != nil {
		return nil, invalid
	}
	params, err := url.ParseQuery(u.RawQuery)
	known := []string{"ssl-mode", "ssl-ca", "ssl-cert", "ssl-key", "connect-timeout"}
	for name, values := range params {
		if !slices.Contains(known, name) || len(values) > 1 || values[0] == "" {
			err = invalid
		}
	}
	if err != nil {
		return nil, fmt.Errorf("invalid parameter in the MySQL URL: use %s, each with one value",
			strings.Join(known, ", "))
	}
	seconds := cmp.Or(params.Get("connect-timeout"), fmt.Sprint(sqllog.ConnectTimeout.Seconds()))
	timeout, err := time.ParseDuration(seconds + "s")
	if err != nil || timeout < time.Second {
		return nil, errors.New("invalid connect-timeout: use a number of seconds, at least 1")
	}
	for host := range strings.SplitSeq(parts[2], ",") {
		h, err := url.Parse("mysql://" + host)
		if err != nil || h.Hostname() == "" {
			return nil, invalid
		}
		c := mysql.NewConfig()
		c.Addr = net.JoinHostPort(h.Hostname(), cmp.Or(h.Port(), "3306"))
		c.DBName = u.Path[1:]
		c.Timeout = timeout
		c.User = u.User.Username()
		c.Logger = &mysql.NopLogger{}
		c.Passwd, _ = u.User.Password()
		if c.TLS, err = tlsConfig(h.Hostname(), params); err != nil {
			return nil, err
		}
		configs = append(configs, c)
	}
	return configs, nil
}

// tlsConfig returns nil if connections to the host are not encrypted.
func tlsConfig(host string, params url.Values) (*tls.Config, error) {
	mode := strings.ToUpper(params.Get("ssl-mode"))
	config := &tls.Config{ServerName: host}
	hasCA := params.Has("ssl-ca")
	hasCert := params.Has("ssl-cert") || params.Has("ssl-key")
	loopback := host == "localhost" || net.ParseIP(host).IsLoopback()
	disabledByDefault := mode == "" && loopback
	disabled := mode == "DISABLED" || disabledByDefault
	switch {
	case disabled && !hasCA && !hasCert:
		return nil, nil
	case mode == "" || mode == "VERIFY_IDENTITY":
	case mode == "REQUIRED" && !hasCA:
		config.InsecureSkipVerify = true
	case mode == "VERIFY_CA" && hasCA:
		config.InsecureSkipVerify = true
		config.VerifyConnection = func(s tls.ConnectionState) error {
			o := x509.VerifyOptions{Roots: config.RootCAs, Intermediates: x509.NewCertPool()}
			for _, c := range s.PeerCertificates[1:] {
				o.Intermediates.AddCert(c)
			}
			if _, err := s.PeerCertificates[0].Verify(o); err != nil {
				return &tls.CertificateVerificationError{UnverifiedCertificates: s.PeerCertificates, Err: err}
			}
			return nil
		}
	default:
		return nil, errors.New("invalid ssl-mode: use VERIFY_IDENTITY, VERIFY_CA with ssl-ca, " +
			"REQUIRED without ssl-ca, or DISABLED without certificates")
	}
	if hasCA {
		pool, err := textfile.ReadCertPool(params.Get("ssl-ca"))
		if err != nil {
			return nil, errors.New("ssl-ca must name a readable file of PEM certificates, as text in UTF-8")
		}
		config.RootCAs = pool
	}
	if hasCert {
		cert, err := textfile.ReadKeyPair(params.Get("ssl-cert"), params.Get("ssl-key"))
		if errors.Is(err, textfile.ErrPassphrase) {
			return nil, fmt.Errorf("ssl-key: %w", err)
		}
		if err != nil {
			return nil, errors.New("ssl-cert and ssl-key must name readable PEM files of a certificate and its key, " +
				"as text in UTF-8")
		}
		config.Certificates = []tls.Certificate{cert}
	}
	return config, nil
}
