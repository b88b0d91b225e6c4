package sqs

import (
	"net/url"
	"strings"
)

// validOrigin reports whether s is "*" or a value that a browser could send in the Origin header.
func validOrigin(s string) bool {
	u, err := url.Parse(s)
	if err != nil || u.Host == "" {
		return s == "*"
	}
	defaultPort := u.Scheme == "http" && u.Port() == "80" || u.Scheme == "https" && u.Port() == "443"
	return strings.EqualFold(s, u.Scheme+"://"+u.Host) && !strings.Contains(s, "*") && !defaultPort
}

// allowedOrigin returns the request's Origin header if sqs.cors_origins allows it, and nil otherwise.
func (req *request) allowedOrigin() []byte {
	for _, allowed := range req.server.config.CORSOrigins {
		origin := req.http.Request.Header.Peek("Origin")
		if len(origin) > 0 && (allowed == "*" || strings.EqualFold(allowed, text(origin).view())) {
			return origin
		}
	}
	return nil
}

// cors adds the CORS response headers if the request's origin is allowed. It returns true if the request was a CORS
// preflight and needs no further handling. Preflight requests skip authentication, because browsers never sign them.
func (req *request) cors() bool {
	if len(req.server.config.CORSOrigins) == 0 {
		return false
	}
	in, out := &req.http.Request.Header, &req.http.Response.Header
	out.Set("Vary", "Origin")
	origin := req.allowedOrigin()
	if origin == nil {
		return false
	}
	out.SetBytesV("Access-Control-Allow-Origin", origin)
	// Let browser scripts read these response headers. AWS SDKs need Date to correct for clock skew.
	out.Set("Access-Control-Expose-Headers", "x-amzn-RequestId, x-amzn-query-error, Date, Retry-After")
	if !req.http.IsOptions() {
		return false
	}
	out.Set("Access-Control-Allow-Methods", "GET, POST")
	out.SetBytesV("Access-Control-Allow-Headers", in.Peek("Access-Control-Request-Headers"))
	out.Set("Access-Control-Max-Age", "600")
	req.skipBody()
	return true
}
