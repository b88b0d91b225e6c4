package admin_test

import (
	"context"
	"log/slog"
	"net"
	"net/http"
	"regexp"
	"slices"
	"strings"
	"sync"
	"testing"

	"github.com/leasemq/broker/core/audit"
	"github.com/leasemq/broker/frontends/admin"
)

// auditLog collects the entries of one or more servers, without the fields that all of them share.
type auditLog struct {
	t       *testing.T
	mu      sync.Mutex
	entries []string
}

func (l *auditLog) attach(o *admin.Options) { o.Audit = audit.New(slog.NewTextHandler(l, nil)) }

func (l *auditLog) Write(b []byte) (int, error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.entries = append(l.entries, regexp.MustCompile(`.* audit=| protocol=admin| remote=127.0.0.1:\d+|\n`).ReplaceAllString(string(b), ""))
	return len(b), nil
}

// take removes and returns the entries.
func (l *auditLog) take() (entries []string) {
	l.mu.Lock()
	defer l.mu.Unlock()
	entries, l.entries = l.entries, nil
	return entries
}

func (l *auditLog) want(entries ...string) {
	l.t.Helper()
	if got := l.take(); !slices.Equal(got, entries) {
		l.t.Errorf("audit log:\n%s\nwant:\n%s", strings.Join(got, "\n"), strings.Join(entries, "\n"))
	}
}

func TestAuditRecordsLoginsOnce(t *testing.T) {
	log := &auditLog{t: t}
	n := serve(t, nil, secured, log.attach, func(o *admin.Options) { o.Access.Roles.Admin = []string{"jwt:bob"} })
	for range 3 {
		n.expect(200, "GET /metrics", bearer("monitor"))
		n.expect(200, "GET /api/v1/node", basic("monitor:member-of-x"))
		n.expect(200, "GET /readyz?verbose", basic("bob:member-of-jwt"))
		n.expect(200, "GET /readyz?verbose", bearer("none"))
		n.expect(401, "GET /api/v1/node", basic("operator:wrong"))
	}
	log.want("login user=token:monitor action=login resource=api method=token",
		"login user=monitor action=login resource=api method=password",
		"login user=jwt:bob action=login resource=api method=jwt")
	for range 40 { // more than the rate limit of denials
		cookie, csrf := n.logIn(`{"password":"secret-monitor"}`)
		n.expect(204, "DELETE /api/v1/login", cookie, csrf)
		log.want("login user=token:monitor action=login resource=console method=token", `logout user=token:monitor action=logout resource=""`)
	}
}

func TestAuditRecordsEveryRead(t *testing.T) {
	log := &auditLog{t: t}
	extras := func(o *admin.Options) {
		o.Plugins = map[string]http.Handler{"p": http.NotFoundHandler()}
	}
	primary := start(t, secured, log.attach, extras)
	relay := listen(t, primary.server.ServeRelay).base
	standby := serve(t, nil, secured, log.attach, extras, follows(relay))
	otherShard := start(t, secured, log.attach, extras, func(o *admin.Options) {
		o.DialHome = func(ctx context.Context, network, _ string) (net.Conn, error) {
			return new(net.Dialer).DialContext(ctx, network, strings.TrimPrefix(relay, "http://"))
		}
	})
	otherShard.expect(201, `POST /api/v1/queues {"name":"q"}`, bearer("admin"))
	primary.expect(201, `POST /api/v1/queues {"name":"q"}`, bearer("admin"))
	const read = "read user=token:admin action="
	for _, n := range []*node{primary, standby, otherShard} {
		n.expect(200, "GET /api/v1/node", bearer("admin"))
		n.expect(200, "GET /api/v1/node", bearer("monitor"))
		log.take()
		for _, c := range []struct{ request, entry string }{
			{"GET /api/v1/queues/q/messages", "queue.peek resource=q"},
			{"GET /api/v1/queues/q/messages?text=private", `queue.peek resource=q reason="search by text"`},
			{"GET /api/v1/queues/q/export", "queue.export resource=q"},
			{"GET /api/v1/queues/q/failures", "queue.failures resource=q"},
			{`POST /api/v1/queues/q/tasks {"delete":true,"dry_run":true,"filter":{"text":"private"}}`, "task.preview resource=q"},
			{"GET /api/v1/topics/retained?filter=a/%23", "retained.list resource=a/#"},
			{"GET /debug/pprof/symbol", "profile resource=/debug/pprof/symbol"},
		} {
			for range 12 { // more than the rate limit of identical denials
				n.expect(200, c.request, bearer("admin"), "Leasemq-One-Shard: 1") // a forged header hides nothing
				log.want(read + c.entry)
			}
		}
		n.expect(200, "POST /api/v1/queues/q/receive {}", bearer("admin"))
		log.want(read+"queue.receive resource=q", "changed user=token:admin action=queue.receive resource=q")
		n.expect(404, "GET /api/v1/plugins/p/x", bearer("admin"))
		log.want(read + "plugin.p resource=/api/v1/plugins/p/x")

		n.expect(200, "GET /api/v1/queues/q", bearer("admin"))
		n.expect(404, "GET /api/v1/queues/none/messages", bearer("admin"))
		n.expect(200, "GET /api/v1/queues/q/failures", bearer("monitor"))
		log.want()

		stream, err := new(http.Client).Get(strings.Replace(n.base, "//", "//:secret-admin@", 1) + "/api/v1/topics/watch?filter=%23")
		if err != nil {
			t.Fatal(err)
		}
		log.want(read + "topic.watch resource=#")
		_ = stream.Body.Close()
	}
}
