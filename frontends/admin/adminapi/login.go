package adminapi

var LogIn = Operation[LoginRequest, Identity]{
	Method: "POST", Path: "/api/v1/login",
	Role: RoleNone, Action: "login",
	ID: "logIn", Tag: "login",
	Summary: "Start a console session",
	Description: "The response sets the session cookie, which is valid on this node for up to 8 hours. The user " +
		"needs at least the monitor role. The request fails with bad_request if authentication is off.",
	Example: `{"user": "ann", "password": "secret"}`,
	Result:  "The user and the CSRF token of the session.",
}

var GetIdentity = Operation[None, Identity]{
	Method: "GET", Path: "/api/v1/login",
	Role: RoleMonitor, Action: "login",
	ID: "getIdentity", Tag: "login",
	Summary: "Get the user name and role of the client",
	Result:  "The identity.",
}

var LogOut = Operation[None, None]{
	Method: "DELETE", Path: "/api/v1/login",
	Role: RoleMonitor, Action: "logout",
	ID: "logOut", Tag: "login",
	Summary: "End the console session",
	Result:  "The session has ended.",
}

var GetOIDC = Operation[None, OIDCStatus]{
	Method: "GET", Path: "/api/v1/oidc",
	Role: RoleNone, Action: "login",
	ID: "getOIDC", Tag: "login",
	Summary: "Check whether the console offers single sign-on",
	Result:  "The status.",
}

var StartOIDC = Operation[OIDCStartRequest, OIDCStartResponse]{
	Method: "POST", Path: "/api/v1/oidc",
	Role: RoleNone, Action: "login",
	ID: "startOIDC", Tag: "login",
	Summary:     "Start a login with OpenID Connect",
	Description: "The response sets a cookie that binds the login to this browser for 15 minutes.",
	Example:     `{"redirect_url": "https://mq.example.org/console/"}`,
	Result:      "The URL that the browser must open.",
}

var FinishOIDC = Operation[OIDCFinishRequest, Identity]{
	Method: "PUT", Path: "/api/v1/oidc",
	Role: RoleNone, Action: "login",
	ID: "finishOIDC", Tag: "login",
	Summary:     "Finish a login with OpenID Connect",
	Description: "The request needs the cookie from the start of the login. The response sets the session cookie.",
	Example:     `{"redirect_url": "https://mq.example.org/console/", "code": "abc", "state": "def"}`,
	Result:      "The user and the CSRF token of the session.",
}

// LoginRequest holds credentials. To log in with a token, send it as the password without a user.
//
//openapi:request
type LoginRequest struct {
	User     string `json:"user" schema:"required: false"`
	Password string `json:"password" schema:"required: false, format: password"`
}

// Identity is the identity of the client.
type Identity struct {
	User string `json:"user"` // empty if authentication is off
	Role string `json:"role" schema:"enum: [monitor, operator, admin]"`
	// The value for the X-CSRF-Token header. Present only in a console session.
	CSRFToken string `json:"csrf_token,omitempty"`
}

// OIDCStatus says whether single sign-on is configured.
type OIDCStatus struct {
	Enabled bool `json:"enabled"`
}

// OIDCStartRequest is the start of a single sign-on.
//
//openapi:request
type OIDCStartRequest struct {
	// The URL of the console. It must be in admin.oidc.redirect_urls.
	RedirectURL string `json:"redirect_url"`
}

// OIDCStartResponse holds the login page of the provider.
type OIDCStartResponse struct {
	URL string `json:"url"` // the provider's login page
}

// OIDCFinishRequest holds the query parameters that the provider added to the URL of the console.
//
//openapi:request
type OIDCFinishRequest struct {
	RedirectURL string `json:"redirect_url"` // the same URL as at the start of the login
	Code        string `json:"code"`
	State       string `json:"state"`
	Issuer      string `json:"iss,omitempty"`
}
