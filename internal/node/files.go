package node

import (
	"bytes"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"slices"
	"strings"
	"sync/atomic"

	"github.com/leasemq/broker/cluster/replica"
	"github.com/leasemq/broker/configs"
	"github.com/leasemq/broker/core/access"
	"github.com/leasemq/broker/plugins"
)

// ErrFile marks a missing or malformed file that the configuration refers to.
var ErrFile = errors.New("unusable file")

// files holds data, such as certificates and the ACL, from the files listed in the node's configuration. A field is
// zero if its file is not configured.
type files struct {
	certs   *listenerCertificates
	aclPath string
	acl     atomic.Pointer[access.Policy]

	secret, extraSecret      []byte
	natsUser, natsSystemUser replica.NATSUser
}

// CheckFiles reads the files that the configuration refers to, as [Run] does, and returns the warnings that
// Run would log. The configuration must have passed [Check].
func CheckFiles(c configs.Config, list []plugins.Plugin) (warnings []string, err error) {
	s, err := newPluginSet(c, list, slog.Default())
	if err != nil {
		return nil, err
	}
	f, err := openFiles(c, s)
	return slices.Concat(f.warnings(s), adminWarnings(c), anonymousWarnings(c)), err
}

// openFiles reads the files named in the node's configuration, and asks each plugin to check its own files. The error
// lists every failure and wraps ErrFile.
func openFiles(c configs.Config, s *pluginSet) (f *files, err error) {
	f = &files{aclPath: c.ACLFile}
	var errs []error
	check := func(prefix string, err error) {
		if err != nil {
			errs = append(errs, fmt.Errorf("%w: %s%w", ErrFile, prefix, err))
		}
	}
	if c.TLS.CertFile != "" {
		f.certs, err = openListenerCertificates(c)
		check("", err)
	}
	for p, checker := range implementing[plugins.FileChecker](s.enabled) {
		check("", p.call("CheckFiles", checker.CheckFiles))
	}
	check("", f.loadACL())
	if c.Clustered() && c.Cluster.SecretFile != "" {
		f.secret, err = replica.ReadSecret(c.Cluster.SecretFile)
		check("cluster.secret_file: ", err)
	}
	if c.Clustered() && c.Cluster.Secret != "" {
		f.secret, err = replica.ParseSecret("cluster.secret", []byte(c.Cluster.Secret))
		check("", err)
	}
	if c.Clustered() && c.Cluster.ExtraSecretFile != "" {
		f.extraSecret, err = replica.ReadSecret(c.Cluster.ExtraSecretFile)
		check("cluster.extra_secret_file: ", err)
	}
	if c.Cluster.DatabaseURL != "" {
		_, err = replica.DatabaseAddress(string(c.Cluster.DatabaseURL)) // also reads the certificates that the URL names
		check("cluster.database_url: ", err)
	}
	if c.Clustered() && c.Cluster.NATS != "" {
		f.natsUser, err = readNATSUser(c.Cluster.NATSUserFile)
		check("cluster.nats_user_file: ", err)
		f.natsSystemUser, err = readNATSUser(c.Cluster.NATSSystemUserFile)
		check("cluster.nats_system_user_file: ", err)
	}
	return f, errors.Join(errs...)
}

// reloadCertificates rereads the TLS files. If they fail to load, the previous certificates stay in use.
func (f *files) reloadCertificates() error {
	if f.certs == nil {
		return nil
	}
	return f.certs.reload()
}

// check returns the errors that reloading the TLS and ACL files would have, given the configuration at startup.
func (f *files) check(c configs.Config) (err error) {
	if f.certs != nil {
		_, err = openListenerCertificates(c)
	}
	trial := files{aclPath: f.aclPath}
	trial.acl.Store(f.acl.Load())
	return errors.Join(err, trial.loadACL())
}

func (f *files) loadACL() error {
	if f.aclPath == "" {
		return nil
	}
	if info, err := os.Stat(f.aclPath); err == nil && !info.Mode().IsRegular() {
		return fmt.Errorf("acl_file: %s is not a file", f.aclPath)
	}
	text, err := os.ReadFile(f.aclPath)
	if err != nil {
		return fmt.Errorf("acl_file: %w", err)
	}
	policy, err := access.Parse(bytes.NewReader(text))
	if err != nil {
		return fmt.Errorf("acl_file: %s: %w", f.aclPath, err)
	}
	// Many programs truncate a file before they write it, and an empty ACL would deny everything.
	if old := f.acl.Load(); old != nil && len(text) == 0 && old.Digest() != policy.Digest() {
		return fmt.Errorf("acl_file: %s is empty; to deny everything, leave a comment in it", f.aclPath)
	}
	f.acl.Store(policy)
	return nil
}

func readNATSUser(path string) (replica.NATSUser, error) {
	if path == "" {
		return replica.NATSUser{}, nil
	}
	b, err := os.ReadFile(path)
	name, password, ok := strings.Cut(strings.TrimSpace(string(b)), ":")
	if err == nil && (!ok || name == "") {
		err = fmt.Errorf("%s must contain USER:PASSWORD", path)
	}
	return replica.NATSUser{Name: name, Password: password}, err
}

// identifiesUsers reports whether any client can log in as a user: with a password, a token, an access key or a certificate.
func (f *files) identifiesUsers(s *pluginSet) bool {
	for _, p := range s.enabled {
		for _, l := range p.listeners {
			if l.OwnAuth || l.TLS && f.certs != nil && f.certs.clientAuth(l.Name).CAFile != "" {
				return true
			}
		}
	}
	return len(s.auth) > 0
}

// warnings returns the plugins' warnings, plus a warning if the ACL has user rules but authentication is off.
func (f *files) warnings(s *pluginSet) (warnings []string) {
	for _, p := range s.enabled {
		if w, ok := p.impl.(plugins.Warner); ok {
			warnings = append(warnings, w.Warnings()...)
		}
	}
	if acl := f.acl.Load(); acl != nil && acl.Named() && !f.identifiesUsers(s) {
		return append(warnings, "acl_file has rules for users, but no authentication is configured: all clients are anonymous")
	}
	return warnings
}
