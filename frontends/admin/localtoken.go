package admin

import (
	"crypto/sha256"
	"fmt"
	"net"
	"net/http"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/frontends/admin/adminapi"
	"github.com/leasemq/broker/internal/localtoken"
)

// LocalToken is a token with the admin role that a node has written to a file; see package localtoken. The zero
// value means that the node needs such a token, but could not write it.
type LocalToken struct {
	Secret string
	Path   string
}

// SetLocalToken replaces the local token, or removes it if t is nil. It does not turn on authentication.
func (s *Server) SetLocalToken(t *LocalToken) {
	a := &s.access
	a.mu.Lock()
	defer a.mu.Unlock()
	a.local.Store(t)
	for _, check := range a.watched {
		check()
	}
}

// localToken is like token for the local token.
func (a *accessControl) localToken(key digest) (principal, bool) {
	t := a.local.Load()
	if t == nil || t.Secret == "" || sha256.Sum256([]byte(t.Secret)) != key {
		return principal{}, false
	}
	valid := func() bool { return a.local.Load() == t }
	return principal{Principal: core.Principal{Name: tokenName("local"), Valid: valid}, tokenRole: adminapi.RoleAdmin}, true
}

// offerLocalToken tells a client on this machine, whose request has failed with err, where the local token is. It returns
// the error to report.
func (s *Server) offerLocalToken(w http.ResponseWriter, r *http.Request, err error) error {
	t := s.access.local.Load()
	from, _ := r.Context().Value(sourceKey{}).(source)
	switch {
	case t == nil, from.conn == nil, from.relay:
	case t.Path == "":
		return fmt.Errorf("%w; the broker could not write a token for its system user, so add one to admin.tokens", err)
	default:
		if remote, ok := from.conn.RemoteAddr().(*net.TCPAddr); ok && remote.IP.IsLoopback() {
			localtoken.SetPath(w.Header(), t.Path)
		}
	}
	return err
}
