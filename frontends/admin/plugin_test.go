package admin_test

import (
	"fmt"
	"io"
	"net/http"
	"strings"
	"testing"

	"github.com/leasemq/broker/frontends/admin"
	"github.com/leasemq/broker/plugins"
)

func TestStatusRouteIsForMonitorsAndServedByThePrimary(t *testing.T) {
	plugin := func(node string) func(*admin.Options) {
		return func(o *admin.Options) {
			o.Plugins = map[string]http.Handler{"p": http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) { fmt.Fprint(w, node, r.URL.Path) })}
			o.StatusRoutes = map[string][]string{"p": {"GET /links"}}
		}
	}
	primary := start(t, secured, plugin("primary"))
	for name, n := range map[string]*node{"primary": primary, "standby": serve(t, nil, secured, plugin("standby"), follows(listen(t, primary.server.ServeRelay).base))} {
		const path = " /api/v1/plugins/p/"
		if _, body := n.expect(200, "GET"+path+"links", bearer("monitor")); body != "primary/links" {
			t.Errorf("the status route of the %s returned %q", name, body)
		}
		if _, body := n.expect(200, "GET"+path+"other", bearer("admin")); body != name+"/other" {
			t.Errorf("another route of the %s returned %q", name, body)
		}
		n.expect(403, "GET"+path+"links", bearer("none"))
		n.expect(403, "POST"+path+"links", bearer("operator"))
		n.expect(403, "GET"+path+"links/secret", bearer("operator"))
	}
}

func TestOperatorRouteIsForOperatorsAndServedByThePrimary(t *testing.T) {
	plugin := func(node string) func(*admin.Options) {
		return func(o *admin.Options) {
			o.Plugins = map[string]http.Handler{"p": http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
				body, _ := io.ReadAll(r.Body)
				fmt.Fprint(w, node, r.URL.Path, string(body))
			})}
			o.OperatorRoutes = map[string]map[string]string{"p": {"POST /links/{name}": "link.create"}}
		}
	}
	primary := start(t, secured, plugin("primary"))
	standby := serve(t, nil, secured, plugin("standby"), follows(listen(t, primary.server.ServeRelay).base))
	for _, n := range []*node{primary, standby} {
		const request = "POST /api/v1/plugins/p/links/a {}"
		if _, body := n.expect(200, request, bearer("operator")); strings.TrimSpace(body) != "primary/links/a{}" {
			t.Errorf("the route returned %q", body)
		}
		n.expect(403, request, bearer("monitor"))
		n.expect(403, "PUT /api/v1/plugins/p/links/a {}", bearer("operator"))
	}
}

func TestOperatorRouteIsAuditedWithTheNameThatThePluginGets(t *testing.T) {
	log := &auditLog{t: t}
	n := start(t, secured, log.attach, func(o *admin.Options) {
		o.Plugins = map[string]http.Handler{"p": http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			if r.URL.Path == "/links/refused" {
				w.WriteHeader(http.StatusForbidden)
			}
		})}
		o.OperatorRoutes = map[string]map[string]string{"p": {"POST /links/{name}": "link.create"}}
	})
	n.expect(200, "GET /api/v1/node", bearer("operator"))
	log.take()
	n.expect(200, "POST /api/v1/plugins/p/links/-?path_name=other {}", bearer("operator"))
	n.expect(403, "POST /api/v1/plugins/p/links/refused {}", bearer("operator"))
	log.want("changed user=token:operator action=p.link.create resource=-",
		`denied user=token:operator action=p.link.create resource=refused reason="refused by the plugin"`)
}

func TestExplainIncludesTheFindingsOfPlugins(t *testing.T) {
	n := start(t, func(o *admin.Options) {
		o.ExplainQueue = func(queue string) []plugins.Finding { return []plugins.Finding{{Code: "stuck_" + queue}} }
	})
	n.create("q", "")
	if _, body := n.call("GET", "/api/v1/queues/q/explain", ""); !strings.Contains(body, `"stuck_q"`) || strings.Contains(body, `"ok"`) {
		t.Errorf("explain = %s", body)
	}
}
