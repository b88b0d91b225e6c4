package node

import (
	"errors"
	"fmt"
	"io/fs"
	"net"
	"os"
	"path/filepath"
	"slices"

	"github.com/leasemq/broker/cluster/replica"
	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/frontends"
	"github.com/leasemq/broker/internal/definitions"
	"github.com/leasemq/broker/internal/fsync"
	"github.com/leasemq/broker/node/offline"
	"github.com/leasemq/broker/node/pluginhost"
	"github.com/leasemq/broker/plugins"
)

// securedFile is a file in a cluster node's data directory. If it is empty, it records that the cluster has credentials or
// admin roles, so that a node that restarts without a quorum does not open its admin API. It contains securedUnknown on a
// node that began with nothing but a database, until that node has the definitions.
const (
	securedFile    = "secured"
	securedUnknown = "unknown\n"
)

var (
	errNoDefinitions = errors.New("this node has not received the users and permissions from shard 0 yet")
	errNoCredentials = errors.New("the cluster has no credentials for this listener, " +
		"so it admits only local clients; " +
		"add users or access keys with 'broker definitions apply' or 'broker user'")
)

// admission keeps a cluster node closed while it lacks the definitions that should protect it.
type admission struct {
	node          *Node
	securesAdmin  bool // at startup, the files or the securedFile showed that the admin API needs a login
	unknown       bool // at startup, the securedFile contained securedUnknown
	securesAccess bool // at startup, the files had users, access keys or permissions
}

func newAdmission(n *Node) *admission {
	inFiles := func(kind definitions.Kind) bool { return n.files.defined[kind] != nil }
	kinds := []definitions.Kind{definitions.KindUser, definitions.KindAccessKey, definitions.KindPermission}
	return &admission{
		node:          n,
		securesAdmin:  n.config.Admin.AuthRequired() || slices.ContainsFunc(n.securingKinds(), inFiles),
		securesAccess: slices.ContainsFunc(kinds, inFiles),
	}
}

// openDir reads the securedFile, and keeps it current. Call it before the node serves requests.
func (a *admission) openDir(dir string) error {
	path := filepath.Join(dir, securedFile)
	saved, err := os.ReadFile(path)
	store, _ := replica.Paths(dir)
	switch {
	case err == nil && string(saved) == securedUnknown:
		a.unknown = true
	case !errors.Is(err, fs.ErrNotExist):
		a.securesAdmin = true
		return nil
	case a.node.config.Cluster.DatabaseURL != "" && !offline.HasStore(store):
		a.unknown = true
		if err := fsync.ReplaceFile(path, []byte(securedUnknown)); err != nil {
			return err
		}
	}
	a.recordSecured(path)
	return nil
}

// recordSecured updates the securedFile at path whenever the definitions change, until they require an admin login.
func (a *admission) recordSecured(path string) {
	saved := false
	d := a.node.definitions
	d.Subscribe(func([]definitions.Entry) {
		var err error
		secured := d.HasExternal(definitions.KindUser) && !a.node.config.Dev
		switch {
		case saved:
		case slices.ContainsFunc(a.node.securingKinds(), d.Enforced), secured:
			err = fsync.ReplaceFile(path, nil)
			saved = err == nil
		case a.unknown && d.Seeded():
			err = os.RemoveAll(path) // it may be gone already
		}
		if err != nil {
			a.node.log.Warn("cannot record whether the admin API requires a login", "error", err)
		}
	})
}

// requiresAdminLogin implements admin.Options.RequireLogin.
func (a *admission) requiresAdminLogin() bool {
	if !a.node.definitions.Loaded() {
		return a.securesAdmin || a.mayHaveRoles() || a.node.access.secured.Load()
	}
	return a.node.access.checksAdminLogins()
}

// mayHaveRoles reports whether the store may be newer than what the securedFile said at startup.
func (a *admission) mayHaveRoles() bool {
	r := a.node.clock.Load()
	return a.unknown || r != nil && r.ReplayedAlone()
}

// accessUnknown implements admin.Options.AccessUnknown. The error includes the result of the readiness check, which is
// public.
func (a *admission) accessUnknown() error {
	if !a.mayHaveRoles() || a.securesAdmin || a.node.definitions.Loaded() {
		return nil
	}
	state, err := a.node.checkCluster()
	if err != nil {
		state = err.Error()
	}
	return fmt.Errorf("%w, and refuses requests without an admin token until it has loaded the users: %s",
		core.ErrNotPrimary, state)
}

// check returns why a frontend must not serve a client that has connected to the given address of this node or a standby.
func (a *admission) check(p *pluginhost.Plugin, l plugins.Listener, local net.Addr) error {
	n := a.node
	secured := a.securesAccess || a.securesAdmin
	if secured && !n.definitions.Loaded() {
		return errNoDefinitions
	}
	if authenticates(n.config, n.plugins, l) || n.access.enforces(p.Credentials()) || n.config.AllowsAnonymous(l.Name) {
		return nil
	}
	if n.config.CheckExposure(local.String()) != nil {
		return errNoCredentials
	}
	return nil
}

// guard returns a listener that closes the connections that check refuses.
func (a *admission) guard(ln net.Listener, p *pluginhost.Plugin, l plugins.Listener) net.Listener {
	warnings := frontends.NewSampledLogger(l.Name, "connection refused", a.node.log)
	return filteredListener{ln, func(c net.Conn) bool {
		err := a.check(p, l, c.LocalAddr())
		if err != nil {
			warnings.Warn(c.RemoteAddr(), "reason", err.Error())
		}
		return err == nil
	}}
}

// filteredListener closes the connections that admits rejects.
type filteredListener struct {
	net.Listener
	admits func(net.Conn) bool
}

// Accept implements net.Listener.
func (l filteredListener) Accept() (net.Conn, error) {
	for {
		c, err := l.Listener.Accept()
		if err != nil || l.admits(c) {
			return c, err
		}
		_ = c.Close()
	}
}
