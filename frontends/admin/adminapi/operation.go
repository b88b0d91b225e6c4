package adminapi

import (
	"maps"
	"net/url"
	"reflect"
	"strings"
)

// Operation is a route whose request body has the type In and whose response body has the type Out. Operations are
// never modified.
//
// Operation has no methods, because the linker would keep a copy of each for every instantiation: about 1 MB in all.
type Operation[In, Out any] Spec

// Spec holds the fields of an [Operation].
type Spec struct {
	ID     string // the operationId in the OpenAPI document
	Method string
	Path   string // in the syntax of http.ServeMux
	Role   Role   // the lowest role that may use the operation
	Action string // names the operation in the audit log
	Audit  Audit
	Status int // of a success; the default is 200, or 204 if Out is None
	// Parameters lists the wildcards of Path and the query parameters. Below /api/v1, the server rejects any others.
	Parameters []Parameter

	// These fields are only for the OpenAPI document.
	Tag         string
	Summary     string
	Description string
	Example     string    // a request body
	Result      string    // describes a successful response
	Stream      bool      // the response has one Out per line
	Alternative *Response // a second kind of success
	Errors      []int     // statuses other than 400, 401, 403, 413, 500 and 503, which are implied

	In, Out reflect.Type // the type parameters; the server sets them

	query url.Values
}

// Response describes a successful response.
type Response struct {
	Status int
	Result string
	Body   any // a value of the body's type
}

// Parameter describes a wildcard in a path, or a query parameter.
type Parameter struct {
	Name        string
	Description string
	Type        string // in OpenAPI; the default is "string"
	Schema      string // other OpenAPI keywords, in YAML
	Example     any
	Required    bool // implied for a wildcard
	Repeated    bool // may be given more than once
	AllowEmpty  bool
}

// None is the type of an absent body. Pass nil for it.
type None *struct{}

// Lines is a request body with one JSON value per line.
type Lines []byte

// Raw is the type of a response that has no Go type. The generator's base.yaml describes such responses.
type Raw []byte

// Role is a level of access to the admin API. Each role has all permissions of the lower roles. The zero value is
// invalid.
type Role int

// Roles, in ascending order.
const (
	RoleNone     Role = iota + 1 // for routes that need no authentication
	RoleMonitor                  // reads everything except messages
	RoleOperator                 // manages queues, messages, bindings and clients
	RoleAdmin                    // manages users, policies, backups, the cluster and plugins
)

// String returns the name of the role in the configuration.
func (r Role) String() string {
	return [...]string{RoleNone: "none", RoleMonitor: "monitor", RoleOperator: "operator", RoleAdmin: "admin"}[r]
}

// Audit says how the audit log records an operation that needs more than the monitor role. Monitors can neither see
// messages nor change anything, so their operations are not recorded.
type Audit int

// Values of Audit. With the zero value, a new operation is audited without asking for it.
const (
	AuditByMethod      Audit = iota // GET, HEAD and OPTIONS are reads, and other methods are changes
	AuditNever                      // reveals no messages or secrets, and changes nothing
	AuditRead                       // a read, whatever the method
	AuditReadAndChange              // like AuditByMethod, but a change is also a read
)

// PluginStatus returns the operation for a status route of a plugin. The plugin registers the route and owns its types.
func PluginStatus[Out any](plugin, path string) Operation[None, Out] {
	return Operation[None, Out]{Method: "GET", Path: "/api/v1/plugins/" + plugin + "/" + path}
}

// PluginChange is like [PluginStatus] for a route that changes the plugin's state.
func PluginChange[In, Out any](method, plugin, path string) Operation[In, Out] {
	return Operation[In, Out]{Method: method, Path: "/api/v1/plugins/" + plugin + "/" + path}
}

// At fills the first remaining wildcard of the path. It panics if there is none.
func (s Spec) At(value string) Spec {
	before, rest, ok := strings.Cut(s.Path, "{")
	if !ok {
		panic("adminapi: no wildcard in " + s.Path)
	}
	_, after, _ := strings.Cut(rest, "}")
	escaped := url.PathEscape(value)
	if value == "." || value == ".." {
		escaped = strings.ReplaceAll(value, ".", "%2E") // URL path cleaning would remove an unescaped "." or ".."
	}
	if value == "/" { // http.ServeMux takes an escaped slash for the end of the path
		escaped = NamePlaceholder
		s = s.WithQuery(url.Values{NameParameter: {value}})
	}
	s.Path = before + escaped + after
	return s
}

// A path cannot hold every name: browsers remove the segments "." and "..", even if they are escaped. A request can put
// NamePlaceholder in the first wildcard, and pass the name in the query parameter NameParameter.
const (
	NamePlaceholder = "-"
	NameParameter   = "path_name"
)

// FirstWildcard returns the name of the path's first wildcard, or "" if it has none.
func (s Spec) FirstWildcard() string {
	_, rest, _ := strings.Cut(s.Path, "{")
	name, _, _ := strings.Cut(rest, "}")
	return strings.TrimSuffix(name, "...")
}

// WithQuery sets query parameters, and keeps the others.
func (s Spec) WithQuery(query url.Values) Spec {
	merged := url.Values{}
	maps.Copy(merged, s.query)
	maps.Copy(merged, query)
	s.query = merged
	return s
}

// URL returns the escaped path and the query. It panics if a wildcard has not been filled.
func (s Spec) URL() string {
	if strings.Contains(s.Path, "{") {
		panic("adminapi: unfilled wildcard in " + s.Path)
	}
	if len(s.query) == 0 {
		return s.Path
	}
	return s.Path + "?" + s.query.Encode()
}

// Pattern returns the pattern for an http.ServeMux.
func (s Spec) Pattern() string { return strings.TrimSpace(s.Method + " " + s.Path) }

// InPath reports whether p is a wildcard of the path, and not a query parameter.
func (s Spec) InPath(p Parameter) bool {
	return strings.Contains(s.Path, "{"+p.Name+"}") || strings.Contains(s.Path, "{"+p.Name+"...}")
}

// QueryParameter looks up a query parameter.
func (s Spec) QueryParameter(name string) (Parameter, bool) {
	for _, p := range s.Parameters {
		if p.Name == name && !s.InPath(p) {
			return p, true
		}
	}
	return Parameter{}, false
}
