package configs

import (
	"errors"
	"fmt"
	"net"
	"reflect"
	"slices"
	"strconv"
	"strings"
)

const maxHostnameBytes = 253

// Check validates c. It returns all the problems that it finds, joined into one error. The frontends argument lists the
// names of the frontend plugins that are available to the node.
//
// Check does not decide whether a plugin may listen on a public address, because that depends on the plugin's
// authentication. See [Config.CheckExposure].
func (c Config) Check(frontends []string) error { return (&Loaded{Config: c}).Check(frontends) }

// Check validates the configuration by the same rules as [Config.Check]. In addition, it prefixes each error with the
// place where the invalid value was set, such as a file and line.
func (l *Loaded) Check(frontends []string) error {
	c := l.Config
	k := checker{origins: l.origins}
	if err := c.CheckSections(); err != nil {
		return err
	}
	k.frontends(c, frontends)
	k.tls(c.TLS)
	k.listeners(c, frontends)
	if c.Node.MemoryLimit > 0 && c.Node.MemoryLimit < MinMemoryLimit {
		k.fail("node.memory_limit", "use at least 128MiB, or 0 to detect the limit")
	}
	if c.Node.MemoryLimit > MaxMemoryLimit && strconv.IntSize == 32 {
		k.fail("node.memory_limit", "use at most 2GiB, or a 64-bit build of the broker")
	}
	if c.Storage.MaxSize > 0 && c.Storage.MaxSize < 1<<20 {
		k.fail("storage.max_size", "use at least 1MiB, or 0 for no limit")
	}
	if c.Storage.Dir == "" && !c.Storage.InMemory {
		k.fail("storage.dir", "a directory is required unless storage.in_memory is set")
	}
	if c.Storage.Shared && c.Storage.InMemory {
		k.fail("storage.shared", "brokers can share only a data directory; turn off storage.in_memory")
	}
	if c.Storage.Shared && c.Clustered() {
		k.fail("storage.shared", "each cluster node needs its own data directory; "+
			"remove either this setting, or node.name and the cluster settings")
	}
	c.walk(walker{visit: k.tags})
	k.unexpandedSecrets(c)
	for _, s := range c.sections {
		k.add(s.validate())
	}
	k.protocols(c.Protocols)
	k.queues(c)
	k.quotas(c.Quotas)
	k.admin(c.Admin)
	k.cluster(c)
	return errors.Join(k.errs...)
}

// Locate prefixes errors of the form "key: problem" with the place where the key was set, such as a file and line.
func (l *Loaded) Locate(err error) error {
	k := checker{origins: l.origins}
	k.add(err)
	return errors.Join(k.errs...)
}

// checker collects validation errors.
type checker struct {
	origins map[string]string // source of each key that was set
	errs    []error
}

func (k *checker) fail(key, format string, args ...any) {
	k.add(fmt.Errorf("%s: %w", key, fmt.Errorf(format, args...)))
}

// add records errors of the form "key: problem". It prefixes each error with the place where the key was set, such as a
// file and line.
//
// For a key that was never set, add falls back to the nearest parent key with a known place. For example, an error
// about queues.a.delay then points to the line of queues.a.
func (k *checker) add(err error) {
	if err == nil {
		return
	}
	if joined, ok := err.(interface{ Unwrap() []error }); ok && err.Error() == errors.Join(joined.Unwrap()...).Error() {
		for _, err := range joined.Unwrap() {
			k.add(err)
		}
		return
	}
	key, _, _ := strings.Cut(err.Error(), ": ")
	for ; key != ""; key = key[:max(0, strings.LastIndexAny(key, ".["))] {
		if origin, ok := k.origins[key]; ok {
			err = fmt.Errorf("%s: %w", originPrefix(origin), err)
			break
		}
	}
	k.errs = append(k.errs, err)
}

// tags enforces the constraints in a field's struct tags.
func (k *checker) tags(f Field, key string, v, _ reflect.Value) {
	if f.required && v.IsZero() {
		k.fail(key, "a value is required")
		return
	}
	if v = reflect.Indirect(v); !v.IsValid() || !f.isScalar() {
		return
	}
	if f.hasPlaceholder(v) {
		k.fail(key, "%s is the placeholder that \"config show\" prints; set the real secret", hidden)
	}
	// Check the value against the field's allowed choices (the "oneof" struct tag) and its bounds. Load has already
	// checked the choices, but a Config that is built in Go code does not go through Load.
	if err := errors.Join(f.checkOneOf(f.text(v)), f.checkBounds(v)); err != nil {
		k.fail(key, "%w", err)
	}
}

// listeners validates the addresses that the node will bind.
func (k *checker) listeners(c Config, frontends []string) {
	if err := checkHost(strings.Trim(c.Listen, "[]")); err != nil {
		k.fail("listen", "%w", err)
		return
	}
	bound := map[string]string{}
	c.walk(walker{visit: func(f Field, key string, v, _ reflect.Value) {
		disabled := slices.Contains(frontends, f.Section) && !slices.Contains(c.Enabled(frontends), f.Section)
		if f.Address == "" || disabled || f.text(v) == "" {
			return
		}
		if f.Address == "tls" && c.TLS.CertFile == "" {
			k.fail(key, "a TLS listener needs a certificate; set tls.cert_file and tls.key_file")
		}
		addr, err := c.Resolve(f.text(v))
		if err != nil {
			k.fail(key, "%w", err)
			return
		}
		// Reject an admin listener that other machines could use without authentication. For a plugin's listener, this
		// call does nothing, because package node performs the equivalent check.
		k.adminExposure(c, key, addr)
		if other, ok := bound[addr]; ok && !strings.HasSuffix(addr, ":0") {
			k.fail(key, "%s is also used by %s", addr, other)
		}
		bound[addr] = key
	}})
}

// Enabled returns the names of the frontends to run. If the configuration lists none, all the given frontends run.
func (c Config) Enabled(frontends []string) []string {
	if len(c.Frontends) == 0 {
		return frontends
	}
	return c.Frontends
}

// Resolve returns a listener address in the form HOST:PORT. If addr has only a port, as in "9324" or ":9324", the host
// comes from c.Listen.
func (c Config) Resolve(addr string) (string, error) {
	given := addr
	if _, err := strconv.Atoi(addr); err == nil {
		addr = ":" + addr
	}
	host, port, err := net.SplitHostPort(addr)
	if err != nil {
		return "", fmt.Errorf("%q is not an address such as 127.0.0.1:9324 or :9324", given)
	}
	if n, err := strconv.Atoi(port); err != nil || n < 0 || n > 65535 {
		return "", fmt.Errorf("%q: the port is not a number from 0 to 65535", given)
	}
	if host == "" {
		host = strings.Trim(c.Listen, "[]")
	}
	if err := checkHost(host); err != nil {
		return "", err
	}
	return net.JoinHostPort(host, port), nil
}

// ErrExposed is wrapped by the errors about a public listener that has no authentication.
var ErrExposed = errors.New("can be reached from other machines")

// CheckExposure returns an error if it is unsafe for a listener without authentication to bind addr. Such a listener
// may bind only a loopback address. In development mode, it may bind any address. The caller must first complete addr
// with [Config.Resolve].
func (c Config) CheckExposure(addr string) error {
	host, _, err := net.SplitHostPort(addr)
	if err != nil {
		return err
	}
	if c.Dev || loopback(host) {
		return nil
	}
	return fmt.Errorf("%s %w without authentication; listen on 127.0.0.1", addr, ErrExposed)
}

// originPrefix formats a value's origin as an error prefix: "file a.yaml:7" becomes "a.yaml:7".
func originPrefix(origin string) string { return strings.TrimPrefix(origin, "file ") }

func (k *checker) frontends(c Config, frontends []string) {
	seen := map[string]bool{}
	for _, name := range c.Frontends {
		switch {
		case name == "sns" && !slices.Contains(frontends, name):
			k.fail("frontends", "sqs includes SNS, which shares its listener: list sqs and leave out sns")
		case !slices.Contains(frontends, name):
			k.fail("frontends", "%q is not one of %s%s",
				name, strings.Join(frontends, ", "), didYouMean(name, frontends))
		case seen[name]:
			k.fail("frontends", "%s is listed twice", name)
		}
		seen[name] = true
	}
}

func (k *checker) tls(t TLS) {
	switch {
	case t.CertFile == "" && t.KeyFile != "":
		k.fail("tls.key_file", "requires tls.cert_file")
	case t.CertFile != "" && t.KeyFile == "":
		k.fail("tls.cert_file", "requires tls.key_file")
	case t.CertFile == "" && t.ClientCAFile != "":
		k.fail("tls.client_ca_file", "requires tls.cert_file")
	}
}

// checkHost accepts IP addresses and host names.
func checkHost(host string) error {
	if net.ParseIP(host) != nil {
		return nil
	}
	const name = "abcdefghijklmnopqrstuvwxyzABCDEFGHIJKLMNOPQRSTUVWXYZ0123456789-._"
	if host == "" || len(host) > maxHostnameBytes || strings.Trim(host, name) != "" {
		return fmt.Errorf("%q is not a host name or an IP address", host)
	}
	return nil
}

// loopback reports whether host is reachable only from this machine. Names other than localhost count as
// public, because their addresses can change.
func loopback(host string) bool {
	if ip := net.ParseIP(host); ip != nil {
		return ip.IsLoopback()
	}
	return strings.EqualFold(host, "localhost")
}
