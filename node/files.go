package node

import (
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"slices"

	"github.com/leasemq/broker/cluster/replica"
	"github.com/leasemq/broker/configs"
	"github.com/leasemq/broker/core/access"
	"github.com/leasemq/broker/internal/definitions"
	"github.com/leasemq/broker/internal/dirlock"
	"github.com/leasemq/broker/node/pluginhost"
	"github.com/leasemq/broker/plugins"
)

// ErrFile marks a missing or malformed file that the configuration refers to.
var ErrFile = errors.New("unusable file")

// files holds data, such as certificates and the ACL, from the files listed in the node's configuration. A field is
// zero if its file is not configured.
type files struct {
	certs   *listenerCertificates
	defined definedFiles // guarded by reloadState.mu once the node runs

	secret, extraSecret []byte
}

// CheckFiles reads the files that the configuration refers to, as [Run] does, and returns the warnings that
// Run would log. The configuration must have passed [Check].
func CheckFiles(c configs.Config, list []plugins.Plugin) (warnings []string, err error) {
	s, err := pluginhost.New(c, list, slog.Default())
	if err != nil {
		return nil, err
	}
	if c.Storage.Shared { // only a warning, because the configuration may be meant for another machine
		if err := dirlock.CheckFileSystem(c.Storage.Dir); errors.Is(err, dirlock.ErrFileSystem) {
			warnings = append(warnings, "storage.shared: the broker would not start on this machine: "+err.Error())
		}
	} else if err := dirlock.RefuseNetwork(c.Storage.Dir); err != nil && !c.Storage.InMemory {
		warnings = append(warnings, "storage.dir: the broker would not start on this machine: "+err.Error())
	}
	f, err := openFiles(c, s)
	return slices.Concat(warnings, f.warnings(c, s), adminWarnings(c), anonymousWarnings(c), f.defined.hints(c)), err
}

// openFiles reads the files named in the node's configuration, and asks each plugin to check its own files. The error
// lists every failure and wraps ErrFile.
func openFiles(c configs.Config, s *pluginhost.Set) (f *files, err error) {
	f = &files{defined: definedFiles{}}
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
	for p, checker := range pluginhost.Implementing[plugins.FileChecker](s.Enabled()) {
		check("", p.Call("CheckFiles", checker.CheckFiles))
	}
	for _, kind := range definitions.Kinds() {
		check("", f.defined.load(c, s, kind))
	}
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
		// This also reads the certificates that the URL names.
		_, err = replica.DatabaseAddress(string(c.Cluster.DatabaseURL))
		check("cluster.database_url: ", err)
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

// check returns the errors that reloading the TLS files and the definitions would have, given the configuration at startup and
// the next one.
func (f *files) check(started, next configs.Config, s *pluginhost.Set) (err error) {
	if f.certs != nil {
		_, err = openListenerCertificates(started)
	}
	return errors.Join(err, maps.Clone(f.defined).load(withReloadedACL(started, next), s))
}

// identifiesUsers reports whether any client can log in as a user: with a password, a token, an access key or a certificate.
func identifiesUsers(c configs.Config, s *pluginhost.Set) bool {
	for _, p := range s.Enabled() {
		for _, l := range p.Listeners() {
			if l.OwnAuth || c.CertificateLogin(l.Name) {
				return true
			}
		}
	}
	return s.AuthRequired()
}

// warnings returns the warnings of the plugins and those about the ACL file.
func (f *files) warnings(c configs.Config, s *pluginhost.Set) (warnings []string) {
	for _, p := range s.Enabled() {
		if w, ok := p.Impl().(plugins.Warner); ok {
			warnings = append(warnings, w.Warnings()...)
		}
	}
	warnings = append(warnings, ruleWarnings(f.defined[definitions.KindPermission])...)
	if identifiesUsers(c, s) {
		return warnings
	}
	if acl, _, _ := new(access.Policy).With(sectionsOf(f.defined[definitions.KindPermission])); acl.Named() {
		return append(warnings,
			"acl_file has rules for users, but no authentication is configured: all clients are anonymous")
	}
	return warnings
}
