package node

import (
	"errors"
	"os"
	"path/filepath"
	"slices"
	"sync"

	"github.com/leasemq/broker/configs"
	"github.com/leasemq/broker/frontends/admin"
	"github.com/leasemq/broker/internal/definitions"
	"github.com/leasemq/broker/internal/fsync"
	"github.com/leasemq/broker/internal/localtoken"
)

// localToken gives the broker's system user access to the admin API while the broker has credentials but no administrator.
// The token is new at each start, so a file that a crash has left behind grants nothing.
type localToken struct {
	mu      sync.Mutex
	serving bool   // the admin API is being served, so the node has read its stored definitions
	needed  bool   // as of the last update
	created string // the file, or its temporary directory; empty if there is no token
}

// setServing issues the token if it is needed, or withdraws it when the admin API stops.
func (t *localToken) setServing(n *Node, serving bool) {
	t.mu.Lock()
	t.serving = serving
	t.mu.Unlock()
	t.update(n)
}

// exists reports whether the token is in effect.
func (t *localToken) exists() bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.created != ""
}

// update issues or withdraws the token after a change of access. The caller must not hold accessState.mu.
func (t *localToken) update(n *Node) {
	t.mu.Lock()
	defer t.mu.Unlock()
	needed := t.serving && n.lacksAdmin()
	if needed == t.needed {
		return
	}
	t.needed = needed
	if !needed {
		n.admin.SetLocalToken(nil)
		_ = os.RemoveAll(t.created) // a file that remains is useless
		t.created = ""
		return
	}
	secret := localtoken.New(n.addrs[adminListener])
	path, err := t.write(n.config.Storage, secret)
	if err != nil {
		n.admin.SetLocalToken(new(admin.LocalToken))
		n.log.Warn("the admin API is locked, because no token can be written; add one to admin.tokens", "error", err)
		return
	}
	n.admin.SetLocalToken(&admin.LocalToken{Secret: secret, Path: path})
	n.log.Info("the admin API requires a login; commands of the broker's system user find this token", "file", path)
}

// write stores the secret in the data directory or, failing that, in a temporary one. It returns the file's absolute path.
func (t *localToken) write(storage configs.Storage, secret string) (path string, err error) {
	writeIn := func(dir string) (err error) {
		if path, err = filepath.Abs(filepath.Join(dir, localtoken.FileName)); err != nil {
			return err
		}
		return fsync.ReplaceFile(path, []byte(secret+"\n")) // with mode 0600
	}
	var inDataDir error
	if !storage.InMemory {
		if inDataDir = writeIn(storage.Dir); inDataDir == nil {
			t.created = path
			return path, nil
		}
	}
	dir, err := os.MkdirTemp("", "leasemq")
	if err == nil {
		err = writeIn(dir)
	}
	if err != nil {
		return "", errors.Join(inDataDir, err, os.RemoveAll(dir))
	}
	t.created = dir
	return path, nil
}

// lacksAdmin reports whether credentials have locked the admin API, and the operator has set up no login for it. The
// administrator that the first credential adds does not count, because its password may have reached nobody.
func (n *Node) lacksAdmin() bool {
	settings := n.access.adminSettings()
	if hasAdminToken(settings) {
		return false
	}
	omitted := n.definitions.Omitted(definitions.KindRole) // the settings with the admin logins are missing
	if n.config.Dev && !omitted {
		return false
	}
	if n.config.Clustered() && !n.definitions.Seeded() {
		// Without a quorum, this can last, and only a token can then be checked.
		return n.access.secured.Load() || n.admission.securesAdmin
	}
	if !n.access.secured.Load() && !omitted {
		return false
	}
	return !n.access.plan(nil).hasAdminUser(definitions.IsFirstAdmin)
}

func hasAdminToken(c configs.Admin) bool {
	return slices.ContainsFunc(c.Tokens, func(t configs.AdminToken) bool { return t.Role == "admin" })
}
