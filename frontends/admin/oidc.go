package admin

import (
	"errors"
	"fmt"
	"net/http"
	"slices"
	"time"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/core/audit"
	"github.com/leasemq/broker/frontends/admin/adminapi"
	"github.com/leasemq/broker/frontends/admin/internal/sso"
	"github.com/leasemq/broker/plugins"
)

// oidcLifetime is how long a user can take to log in at the provider.
const oidcLifetime = 15 * time.Minute

func (s *Server) oidcStatus(http.ResponseWriter, *http.Request) (adminapi.OIDCStatus, error) {
	return adminapi.OIDCStatus{Enabled: s.options.Access.OIDC.Enabled()}, nil
}

// startOIDC begins a single sign-on. The provider sends the browser back to the console, which then calls finishOIDC.
// Both are same-origin requests, so the cookies can be SameSite=Strict, and the broker never redirects.
func (s *Server) startOIDC(
	w http.ResponseWriter, r *http.Request, req adminapi.OIDCStartRequest,
) (adminapi.OIDCStartResponse, error) {
	if err := s.checkRedirectURL(req.RedirectURL); err != nil {
		return adminapi.OIDCStartResponse{}, err
	}
	c := callerOf(r)
	attempt, loginURL, err := s.sso.Start(r.Context(), c.remote, req.RedirectURL)
	if err != nil {
		return adminapi.OIDCStartResponse{}, s.refuseOIDC(c, err)
	}
	setCookie(w, r, oidcCookie, string(attempt), oidcLifetime)
	return adminapi.OIDCStartResponse{URL: loginURL}, nil
}

// finishOIDC exchanges the provider's response for a console session.
func (s *Server) finishOIDC(
	w http.ResponseWriter, r *http.Request, req adminapi.OIDCFinishRequest,
) (adminapi.Identity, error) {
	if err := s.checkRedirectURL(req.RedirectURL); err != nil {
		return adminapi.Identity{}, err
	}
	c := callerOf(r)
	cookie, err := r.Cookie(cookieName(r, oidcCookie))
	if err != nil {
		return adminapi.Identity{}, s.refuseOIDC(c, sso.ErrState)
	}
	user, err := s.sso.Finish(r.Context(), c.remote, sso.Attempt(cookie.Value), sso.Response(req))
	if !errors.Is(err, sso.ErrState) { // a forged link must not cancel the user's own login
		setCookie(w, r, oidcCookie, "", -time.Second)
	}
	if err != nil {
		return adminapi.Identity{}, s.refuseOIDC(c, err)
	}
	c.principal.Principal = core.Principal{Name: oidcPrefix + user.Name, Groups: user.Groups}
	c.method = methodOIDC
	return s.startSession(w, r)
}

// checkRedirectURL keeps a client from having the provider send a code to another site.
func (s *Server) checkRedirectURL(address string) error {
	switch config := s.options.Access.OIDC; {
	case !config.Enabled():
		return fmt.Errorf("%w: admin.oidc.issuer is not set on this node", errBadRequest)
	case !slices.Contains(config.RedirectURLs, address):
		return fmt.Errorf("%w: %.200q is not in admin.oidc.redirect_urls; add it, or open the console at a listed URL",
			errBadRequest, address)
	}
	return nil
}

// refuseOIDC records why a single sign-on failed, and returns as much of the error as an anonymous client may see.
func (s *Server) refuseOIDC(c *caller, err error) error {
	e := c.entry(audit.LoginFailed, "login", err.Error())
	e.Method = methodOIDC
	s.options.Audit.Record(e)
	switch {
	case errors.Is(err, sso.ErrUnavailable):
		return fmt.Errorf("%w; see the broker's audit log", sso.ErrUnavailable)
	case errors.Is(err, sso.ErrState):
		return fmt.Errorf("%w: %w", plugins.ErrUnauthenticated, err)
	}
	return fmt.Errorf("%w: the provider's response was refused; see the broker's audit log", plugins.ErrUnauthenticated)
}
