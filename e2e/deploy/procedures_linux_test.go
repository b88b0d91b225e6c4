package deploy

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"encoding/base64"
	"errors"
	"fmt"
	"net/http"
	"regexp"
	"slices"
	"testing"

	"github.com/aws/aws-sdk-go-v2/service/sqs"
)

// A procedure is a task from a guide. It tells the drill which credentials it has changed.
type procedure struct {
	name string
	run  func()
}

func newDrill(t *testing.T) *drill {
	return &drill{site: site{t: t}, owner: t, granted: map[string]attempt{}}
}

// perform runs procedures on an installation that serves an application, each as a subtest. After each, the current
// credentials must work, all earlier ones must fail, no acknowledged message may be missing, and check must pass.
func (d *drill) perform(check func(), procedures ...procedure) {
	check()
	d.checkAccess()
	d.app.provision(d.t)
	d.app.start(d.owner)
	for _, p := range procedures {
		passed := d.owner.Run(p.name, func(t *testing.T) {
			d.t = t
			d.app.awaitProgress(t) // so that the procedure begins with a backlog
			p.run()
			d.checkAccess()
			d.app.verify(t)
			check()
		})
		d.t = d.owner
		if !passed {
			d.t.FailNow()
		}
	}
	d.app.stop()
	d.t.Logf("%d messages arrived, and none is missing", len(d.app.received))
}

// attempt uses a credential or a permission on one broker.
type attempt func(context.Context, endpoint) error

type revocation struct {
	name string
	try  attempt
}

// drill is a site, its application, and the access that the site must grant and refuse.
type drill struct {
	site
	owner   *testing.T // owns what outlives a procedure
	app     traffic
	granted map[string]attempt
	revoked []revocation
}

// grant expects an attempt to succeed from now on, and the previous one of that name to be refused.
func (d *drill) grant(name string, try attempt) {
	d.revoke(name)
	d.granted[name] = try
}

func (d *drill) revoke(name string) {
	if try, ok := d.granted[name]; ok {
		d.revoked = append(d.revoked, revocation{name, try})
		delete(d.granted, name)
	}
}

func (d *drill) checkAccess() {
	d.t.Helper()
	ctx, cancel := context.WithCancel(d.t.Context())
	defer cancel()
	refusal := regexp.MustCompile("Access refused|StatusCode: 403|401 Unauthorized")
	for _, e := range d.app.brokers {
		// A broker may be unavailable after a restart, but its first decision must be right.
		check := func(name string, try attempt, wantSuccess bool) {
			eventually(d.t, func() error {
				err := try(ctx, e)
				if err != nil && !refusal.MatchString(err.Error()) {
					return fmt.Errorf("%s on %s: %w", name, e.host, err)
				}
				if (err == nil) != wantSuccess {
					d.t.Fatalf("%s on %s: got error %v, want success = %v", name, e.host, err, wantSuccess)
				}
				return nil
			})
		}
		for name, try := range d.granted {
			check(name, try, true)
		}
		for _, r := range d.revoked {
			check(r.name, r.try, false)
		}
	}
}

// useBrokers points the clients at the given hosts, whose certificate is from the CA in leasemq/ca.pem.
func (d *drill) useBrokers(hosts ...string) {
	config := &tls.Config{RootCAs: x509.NewCertPool(), ServerName: "mq.example.org"}
	config.RootCAs.AppendCertsFromPEM([]byte(d.sh("cat leasemq/ca.pem")))
	d.app.brokers = nil
	for _, host := range hosts {
		d.app.brokers = append(d.app.brokers, endpoint{host: host, tls: config})
	}
}

func (d *drill) usePassword(password string) {
	d.app.password.Store(&password)
	d.grant("password of app", stompAttempt("app", password, "SEND", "orders"))
}

func (d *drill) useKey(id, secret string) {
	key := accessKey{id, secret}
	d.app.key.Store(&key)
	d.grant("key of app", func(ctx context.Context, e endpoint) error {
		_, err := sqs.NewFromConfig(e.aws(key)).ListQueues(ctx, nil)
		return err
	})
}

func (d *drill) useAdminPassword(password string) {
	d.grant("password of admin", adminAttempt(basicAuth("admin", password), "users"))
}

func (d *drill) useAdminToken(token string) {
	d.grant("admin token", adminAttempt("Bearer "+token, "users"))
}

func stompAttempt(user, password, command, queue string) attempt {
	return func(ctx context.Context, e endpoint) error {
		c, err := e.stomp(ctx, user, password)
		if err != nil {
			return err
		}
		return c.Do(command, "", "id", "1", "destination", "/queue/"+queue)
	}
}

func basicAuth(user, password string) string {
	return "Basic " + base64.StdEncoding.EncodeToString([]byte(user+":"+password))
}

func adminAttempt(authorization, resource string) attempt {
	return func(ctx context.Context, e endpoint) error {
		req, err := http.NewRequestWithContext(ctx, http.MethodGet, e.url(adminListener)+"/api/v1/"+resource, nil)
		if err != nil {
			return err
		}
		req.Header.Set("Authorization", authorization)
		res, err := e.http().Do(req)
		if err != nil {
			return err
		}
		defer res.Body.Close()
		if res.StatusCode != http.StatusOK {
			return errors.New(res.Status)
		}
		return nil
	}
}

func (d *drill) addUser() {
	ann := lastWord(d.follow("deploy/security.md", "Add a user"))
	d.grant("ann monitors", adminAttempt(basicAuth("ann", ann), "queues"))
	d.revoked = append(d.revoked, revocation{"ann consumes", stompAttempt("ann", ann, "SUBSCRIBE", "orders")})
	worker := d.sh("cat worker.password")
	d.grant("worker sends", stompAttempt("worker", worker, "SEND", "orders"))
	d.grant("worker consumes", stompAttempt("worker", worker, "SUBSCRIBE", "orders"))
}

func (d *drill) restrictUser() {
	d.follow("deploy/permissions.md", "Revoke a permission")
	d.revoke("worker sends")
}

func (d *drill) revokeUser() {
	d.follow("deploy/authentication.md", "Revoke a user", "lamp-7", "worker")
	d.revoke("worker consumes")
}

// expectChange runs a procedure, and waits until list returns none of its earlier values.
func (d *drill) expectChange(list func() []string, procedure func()) {
	before := list()
	if len(before) == 0 {
		d.t.Fatal("found nothing to change")
	}
	procedure()
	eventually(d.t, func() error {
		for _, value := range list() {
			if slices.Contains(before, value) {
				return fmt.Errorf("%s is still in use", value)
			}
		}
		return nil
	})
}

func (d *drill) certificates() (serials []string) {
	for _, e := range d.app.brokers {
		for _, l := range []listener{adminListener, stompListener} {
			conn, err := e.dial(d.t.Context(), l)
			noError(d.t, err)
			serials = append(serials, conn.(*tls.Conn).ConnectionState().PeerCertificates[0].SerialNumber.String())
			_ = conn.Close()
		}
	}
	return serials
}

func (d *drill) clusterSecrets() []string {
	return regexp.MustCompile("secret [0-9a-f]{8}").FindAllString(d.awaitHealthy(), -1)
}

// restore takes a backup under traffic and restores it. Only the messages that were sent after the backup may be missing.
func (d *drill) restore(backUp, restore func()) {
	saved := d.app.awaitProgress(d.t)
	backUp()
	d.app.stop()
	d.app.acknowledged = saved
	restore()
	d.app.start(d.owner)
}
