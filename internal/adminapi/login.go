package adminapi

// LoginRequest is the body of POST /api/v1/login. To log in with a token, send it as the password without a user.
type LoginRequest struct {
	User     string `json:"user"`
	Password string `json:"password"`
}

// Identity describes the client. It is the response of /api/v1/login.
type Identity struct {
	User      string `json:"user"` // empty if authentication is off
	Role      string `json:"role"`
	CSRFToken string `json:"csrf_token,omitempty"` // set for a console session
}

// OIDCStatus is the response of GET /api/v1/oidc.
type OIDCStatus struct {
	Enabled bool `json:"enabled"`
}

// OIDCStartRequest is the body of POST /api/v1/oidc.
type OIDCStartRequest struct {
	RedirectURL string `json:"redirect_url"`
}

// OIDCStartResponse is the response of POST /api/v1/oidc.
type OIDCStartResponse struct {
	URL string `json:"url"` // the provider's login page
}

// OIDCFinishRequest is the body of PUT /api/v1/oidc.
type OIDCFinishRequest struct {
	RedirectURL string `json:"redirect_url"`
	Code        string `json:"code"`
	State       string `json:"state"`
	Issuer      string `json:"iss,omitempty"`
}
