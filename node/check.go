package node

import (
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"strings"

	"github.com/leasemq/broker/configs"
	"github.com/leasemq/broker/node/pluginhost"
	"github.com/leasemq/broker/plugins"
)

// Check validates a configuration as [Run] does, and returns all errors together. It does not read the files that the
// configuration refers to.
//
// Check overwrites the plugins' settings, so do not pass the plugins of a running node. There is no need to call it
// before [Node.Reload], which does its own validation.
func Check(l *configs.Loaded, list []plugins.Plugin) error {
	_, err := configure(l, list, slog.Default())
	return errors.Join(err, l.Locate(checkChaos(l.Config, false)))
}

func configure(l *configs.Loaded, list []plugins.Plugin, log *slog.Logger) (*pluginhost.Set, error) {
	s, err := pluginhost.New(l.Config, list, log)
	_, virtualErr := virtualTopics(l)
	err = errors.Join(err, virtualErr, l.Check(s.Frontends()), checkListeners(l, s),
		l.Locate(checkQueues(l.Config, s.Policy())), l.Locate(checkPolicies(l.Config, s)),
		l.Locate(checkReservedNames(l.Config, s)), l.Locate(checkMessageSizes(l.Config)),
		l.Locate(checkLargeMessages(l.Config)), l.Locate(checkLinks(l.Config, s)))
	return s, withConfigHints(l.Config, err)
}

// checkLinks checks the bridge's links against topics.virtual, which is outside the bridge's section.
func checkLinks(c configs.Config, s *pluginhost.Set) (err error) {
	type checker interface {
		CheckVirtualTopics([]configs.VirtualTopic) error
	}
	for _, p := range pluginhost.Implementing[checker](s.Enabled()) {
		err = errors.Join(err, p.CheckVirtualTopics(c.Topics.Virtual))
	}
	return err
}

// checkListeners checks that listener names are unique. It also uses checkExposure to reject public listeners that have
// no authentication.
func checkListeners(l *configs.Loaded, s *pluginhost.Set) error {
	usesTLS := map[string]bool{}
	for _, ln := range slices.Concat(s.Listeners(), adminListeners(l.Config.Admin)) {
		usesTLS[ln.Name] = ln.TLS
	}
	// Always include these two admin listeners, because the configuration may refer to them even while they are
	// disabled.
	usesTLS[adminTLSListener] = true
	usesTLS[metricsListener] = false
	errs := append(l.CheckListeners(usesTLS), l.Locate(checkAdvertisedPorts(l.Config, s)))

	owners := map[string]string{
		adminListener:    "the admin API",
		adminTLSListener: "the admin API",
		metricsListener:  "the admin API",
	}
	for name := range owners {
		if l.Config.Listeners[name].AllowAnonymous != nil {
			errs = append(errs, l.Locate(fmt.Errorf("listeners.%s.allow_anonymous: "+
				"not available for the admin API; use admin.roles", name)))
		}
		if l.Config.Listeners[name].Identity != "" {
			errs = append(errs, l.Locate(fmt.Errorf("listeners.%s.identity: "+
				"not available for the admin API; give cert:NAME a role in admin.roles", name)))
		}
	}

	fields := l.Config.Fields()
	for _, p := range s.Enabled() {
		for _, ln := range p.Listeners() {
			if owner, taken := owners[ln.Name]; taken {
				errs = append(errs, fmt.Errorf("plugin %s: duplicate listener name %q, also used by %s",
					p.Name(), ln.Name, owner))
			} else if ln.Name == "" {
				errs = append(errs, fmt.Errorf("plugin %s: the listener on %s has no name", p.Name(), ln.Address))
			}
			owners[ln.Name] = "plugin " + p.Name()

			var source string
			source, fields = addressSource(l, fields, p.Name(), ln)
			errs = append(errs, l.Locate(checkLogins(l.Config, s, p, ln)))

			securedCluster := l.Config.Clustered() && l.Config.Admin.AuthRequired()
			if securedCluster && usesDefinitions(p, ln) {
				continue // the cluster may have credentials that the files lack; see admission.check
			}
			if err := checkExposure(l.Config, s, ln); err != nil {
				errs = append(errs, fmt.Errorf("%s: %w, or leave %s out of frontends", source, err, p.Name()))
			}
		}
	}
	return errors.Join(errs...)
}

// addressSource names the setting that a listener's address came from, or else the listener, for use in an error.
// It removes that setting from fields, so that two listeners with the same address get different settings.
func addressSource(
	l *configs.Loaded, fields []configs.Field, plugin string, ln plugins.Listener,
) (source string, remaining []configs.Field) {
	i := slices.IndexFunc(fields, func(f configs.Field) bool {
		isOwnAddress := f.Section == plugin && f.Address != ""
		return isOwnAddress && ln.TLS == (f.Address == "tls") && f.Text(l.Config) == ln.Address
	})
	if i < 0 {
		return "listener " + ln.Name, fields
	}
	source = fields[i].Key
	if origin := l.Origin(source); origin != "default" {
		source = strings.TrimPrefix(origin, "file ") + ": " + source
	}
	return source, slices.Delete(fields, i, i+1)
}

// usesDefinitions reports whether a listener's clients log in as the broker's users. Only the frontends of such listeners
// apply the settings identity and allow_anonymous.
func usesDefinitions(p *pluginhost.Plugin, ln plugins.Listener) bool {
	return ln.UsesAuth || p.Credentials() != ""
}

// checkLogins checks that a listener's settings for logins take effect, and leave no doubt about client certificates.
func checkLogins(c configs.Config, s *pluginhost.Set, p *pluginhost.Plugin, ln plugins.Listener) error {
	key := "listeners." + ln.Name
	switch {
	case usesDefinitions(p, ln):
	case c.CertificateLogin(ln.Name):
		return fmt.Errorf("%s.identity: plugin %s has no logins by certificate", key, p.Name())
	case c.RequiresLogin(ln.Name) && !ln.OwnAuth:
		return fmt.Errorf("%s.allow_anonymous: false has no effect, because plugin %s checks no logins", key, p.Name())
	}
	needsLogin := checksCredentials(s, ln) || c.RequiresLogin(ln.Name)
	admitsAnonymous := !needsLogin || c.AllowsAnonymous(ln.Name)
	if admitsAnonymous && identityUnstated(c, ln) {
		return fmt.Errorf("%s.identity: required, because the listener has a client CA and admits clients without a login; "+
			"use certificate to make the common name the user, or password to treat such clients as anonymous", key)
	}
	return nil
}

// identityUnstated reports whether a listener has a client CA, but does not say whether a certificate is a login.
func identityUnstated(c configs.Config, ln plugins.Listener) bool {
	return ln.TLS && c.ClientAuth(ln.Name).CAFile != "" && c.Listeners[ln.Name].Identity == ""
}

// checksCredentials reports whether the listener checks passwords, tokens or signatures.
func checksCredentials(s *pluginhost.Set, ln plugins.Listener) bool {
	checksPasswords := ln.UsesAuth && s.AuthRequired()
	return checksPasswords || ln.OwnAuth
}

// authenticates reports whether the listener refuses clients that have neither credentials nor a certificate.
func authenticates(c configs.Config, s *pluginhost.Set, ln plugins.Listener) bool {
	requiresCertificate := ln.TLS && c.ClientAuth(ln.Name).Required
	return checksCredentials(s, ln) || c.RequiresLogin(ln.Name) || requiresCertificate
}

// checkExposure fails if other machines could use the listener without authenticating, unless the configuration
// explicitly allows that.
func checkExposure(c configs.Config, s *pluginhost.Set, ln plugins.Listener) error {
	if authenticates(c, s, ln) || c.AllowsAnonymous(ln.Name) {
		return nil
	}
	addr, err := c.Resolve(ln.Address)
	if err != nil {
		return nil // Config.Check or Node.bind reports the invalid address
	}
	if err = c.CheckExposure(addr); err == nil {
		return nil
	}
	var keys []string // settings that would enable authentication
	if ln.AuthKey != "" {
		keys = append(keys, ln.AuthKey)
	}
	fields := c.Fields()
	for p := range pluginhost.Implementing[plugins.Authenticator](s.All()) {
		i := slices.IndexFunc(fields, func(f configs.Field) bool { return f.Section == p.Name() })
		if i >= 0 && ln.UsesAuth {
			keys = append(keys, fields[i].Key)
		}
	}
	// The error suggests these settings as fixes. List top-level settings, such as users_file, before nested ones.
	slices.SortStableFunc(keys, func(a, b string) int { return strings.Count(a, ".") - strings.Count(b, ".") })
	if ln.TLS && c.Listeners[ln.Name].ClientCert != "" {
		keys = append(keys, "listeners."+ln.Name+".client_cert to required")
	} else if ln.TLS {
		keys = append(keys, "tls.client_ca_file")
	}
	if len(keys) > 0 {
		err = fmt.Errorf("%w; or set %s", err, strings.Join(keys, " or "))
	}
	return fmt.Errorf("%w; or admit anyone with listeners.%s.allow_anonymous in the configuration file", err, ln.Name)
}
