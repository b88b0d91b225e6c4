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
	"time"

	"github.com/aws/aws-sdk-go-v2/service/sqs"

	"github.com/leasemq/broker/e2e/harness"
)

// deployment has the procedures that differ between the ways to run a cluster. Each one tells the drill which
// credentials it has changed.
type deployment interface {
	// install generates new secrets for a new site, and starts it, from a backup if the path is not empty.
	install(backup string)
	backUp() (path string)
	changeFiles()
	replaceNode(i int)
	regainAdminPassword()
	rotations
}

// rotations has the procedures of a deployment that replace a secret.
type rotations interface {
	rotatePassword()
	rotateKey()
	renewCertificate()
	rotateClusterSecret()
}

// TestDocumentedProcedures runs the commands of the guides against a cluster that serves an application. After each
// procedure, the current credentials must work, all earlier ones must fail, and no acknowledged message may be missing.
func TestDocumentedProcedures(t *testing.T) {
	for name, deploy := range map[string]func(*drill) deployment{"init": newGeneratedCluster, "chart": newChartCluster} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			d := &drill{site: site{t: t}, network: harness.NewFreeLAN(t, 4), granted: map[string]attempt{}}
			cluster := deploy(d)
			cluster.install("")
			d.checkAccess()
			d.app.provision(t)
			d.app.start(t)
			for _, procedure := range []struct {
				name string
				run  func()
			}{
				{"add a user", d.addUser},
				{"restrict a user", d.restrictUser},
				{"revoke a user", d.revokeUser},
				{"change permissions in the files", cluster.changeFiles},
				{"rotate a password", cluster.rotatePassword},
				{"rotate a key", cluster.rotateKey},
				{"renew the certificate", func() { d.expectChange(d.certificates, cluster.renewCertificate) }},
				{"rotate the cluster secret", func() { d.expectChange(d.clusterSecrets, cluster.rotateClusterSecret) }},
				{"replace every node", func() { d.replaceNodes(cluster) }},
				{"restore into a new installation", func() { d.restore(cluster) }},
				{"regain the admin password", cluster.regainAdminPassword},
			} {
				d.app.awaitProgress(t) // so that the procedure begins with a backlog
				t.Log(time.Now().Format(time.TimeOnly), procedure.name)
				procedure.run()
				d.checkAccess()
				d.app.verify(t)
				d.awaitHealthy()
			}
		})
	}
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
	network *harness.LAN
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

// useBrokers points the clients at the first n nodes, whose certificate is from the CA in leasemq/ca.pem.
func (d *drill) useBrokers(n int) {
	config := &tls.Config{RootCAs: x509.NewCertPool(), ServerName: "mq.example.org"}
	config.RootCAs.AppendCertsFromPEM([]byte(d.sh("cat leasemq/ca.pem")))
	d.app.brokers = nil
	for _, c := range d.nodes[:n] {
		d.app.brokers = append(d.app.brokers, endpoint{c.address, config})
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
		req, err := http.NewRequestWithContext(ctx, http.MethodGet, "https://"+e.host+":9335/api/v1/"+resource, nil)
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
		for _, port := range []string{"9335", "61614"} {
			conn, err := e.dial(d.t.Context(), port)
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

func (d *drill) replaceNodes(cluster deployment) {
	for i := range d.nodes {
		cluster.replaceNode(i)
		d.awaitHealthy()
	}
}

func (d *drill) restore(cluster deployment) {
	saved := d.app.awaitProgress(d.t)
	backup := cluster.backUp()
	d.app.stop()
	d.app.acknowledged = saved
	for _, c := range d.nodes {
		c.process.Kill()
	}
	cluster.install(backup)
	d.app.start(d.t)
}
