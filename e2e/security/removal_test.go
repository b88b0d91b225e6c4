package security

import (
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/leasemq/broker/e2e/harness"
	"github.com/leasemq/broker/internal/testing/tier"
)

// This file crosses everything that a person can leave running with every way in which that person can be removed. Both
// subject and control are clients and operators, and set up all of it.

const subject = "eve"

// running is the set of the subject's work that must continue. The rest must have stopped.
type running uint

const (
	attributed     running = 1 << iota // a client's work that 'broker user rm' stops
	deletedByRm                        // a client's work that it deletes
	task                               // a client's work that never resumes
	ofName                             // a client's work that continues for any user with that name
	operatorHook                       // the webhooks of an operator
	operatorsOther                     // an operator's work that stays inside the broker, and therefore never stops

	asClient   = attributed | deletedByRm | task | ofName
	everything = asClient | operatorHook
	resumed    = everything &^ task
	nothing    = running(0)
)

// leftWork is work, and how removals affect it.
type leftWork struct {
	work
	class running
	hook  string // for a webhook, the key of site.webhookCalls
}

func leftWorks() (all []leftWork) {
	classes := map[string]running{"SNS webhook": deletedByRm, "move task": task, "will": ofName}
	for _, w := range works {
		class, ok := classes[w.name]
		if !ok {
			class = attributed
		}
		all = append(all, leftWork{w, class, "USER"})
	}
	return slices.Concat(all, scheduledWorks, operatorWorks)
}

var scheduledWorks = []leftWork{
	{class: deletedByRm, work: work{
		name: "schedule", target: "USER-scheduled",
		setUp: func(s *site, user string) {
			c := harness.DialSTOMP(s.t, s.node.STOMP, "login", user, "passcode", password)
			c.Must(s.t, "SEND", "x", "destination", "/queue/"+user+"-scheduled",
				"AMQ_SCHEDULED_PERIOD", "100", "AMQ_SCHEDULED_REPEAT", "100000")
			c.Must(s.t, "DISCONNECT", "")
		},
	}},
	{class: attributed, work: work{
		name: "delayed publishes", target: "USER-delayed",
		setUp: func(s *site, user string) {
			s.do(user, `POST topics/bindings {"filter": "USER/delayed", "queue": "USER-delayed"}`)
			c := harness.DialSTOMP(s.t, s.node.STOMP, "login", user, "passcode", password)
			for delay := 200; delay < 120_000; delay += 200 {
				must(s.t, c.Write(harness.EncodeSTOMP("SEND", "x",
					"destination", "/topic/"+user+".delayed", "AMQ_SCHEDULED_DELAY", fmt.Sprint(delay))))
			}
			c.Must(s.t, "DISCONNECT", "")
		},
	}},
	{class: ofName, work: work{
		name: "persistent session", target: "mqtt%2FUSER%2Fsession",
		setUp: func(s *site, user string) {
			c := harness.DialMQTT(s.t, s.node.MQTT,
				harness.MQTTSession{ID: "session", User: user, Password: password, Expiry: 3600})
			c.Subscribe(s.t, user+"/session", 1)
			must(s.t, c.Conn.Close())
		},
		trigger: publishTo("USER/session"),
	}},
}

var operatorWorks = []leftWork{
	{class: operatorHook, hook: "USER-admin", work: work{
		name: "operator's webhook",
		setUp: func(s *site, user string) {
			s.subscribeAs(user+":"+password, user+"-admin")
		},
		trigger: publishTo("sns/USER-admin"),
	}},
	{class: operatorsOther, hook: "USER-token", work: work{
		name: "webhook of a token",
		setUp: func(s *site, user string) {
			s.subscribeAs("token:"+operatorToken, user+"-token")
		},
		trigger: publishTo("sns/USER-token"),
	}},
	{class: operatorsOther, work: work{
		name: "operator's binding", target: "USER-bound",
		setUp: func(s *site, user string) {
			s.as(user+":"+password).do(user, `POST topics/bindings {"filter": "USER/bound", "queue": "USER-bound"}`)
		},
		trigger: publishTo("USER/bound"),
	}},
	{class: operatorsOther, work: work{
		name: "operator's forwarding rule", target: "USER-passed",
		setUp: func(s *site, user string) {
			s.as(user+":"+password).do(user, `POST queues {"name": "USER-passing", "settings": {"forward_to": "USER-passed"}}`)
		},
		trigger: request(`POST queues/USER-passing/messages {"messages": [{"body": "x"}]}`),
	}},
	{class: operatorsOther, work: work{
		name: "operator's task", target: "USER-redriven",
		setUp: func(s *site, user string) {
			s.do(user, `POST queues {"name": "USER-waiting"}`)
			for range movedMessages / 100 {
				s.do(user, `POST queues/USER-waiting/messages {"messages": [`+strings.Repeat(`{"body": "x"},`, 99)+`{"body": "x"}]}`)
			}
			s.as(user+":"+password).do(user,
				fmt.Sprintf(`POST queues/USER-waiting/tasks {"destination": "USER-redriven", "rate": %d}`, moveRate))
		},
	}},
	{class: operatorsOther, work: work{
		name: "operator's SNS subscription", target: "USER-subscribed",
		setUp: func(s *site, user string) {
			operator := s.as(user + ":" + password)
			operator.do(user, `PUT plugins/sns/topics/USER-subscribed {}`)
			operator.do(user, `POST plugins/sns/topics/USER-subscribed/subscriptions {"queue": "USER-subscribed"}`)
		},
		trigger: publishTo("sns/USER-subscribed"),
	}},
}

// as returns the site with an admin login of the form NAME:PASSWORD.
func (s *site) as(login string) *site {
	return &site{t: s.t, node: &harness.Node{Admin: login + "@" + s.node.Admin}}
}

// subscribeAs creates a topic with a webhook through the admin API.
func (s *site) subscribeAs(login, topic string) {
	s.webhookCalls[topic] = new(atomic.Int64)
	e := harness.StartSNSEndpoint(s.t, countCalls(s.webhookCalls[topic]))
	s.as(login).do(topic, `PUT plugins/sns/topics/USER {}`)
	s.as(login).do(topic, `POST plugins/sns/topics/USER/subscriptions {"url": "`+e.URL+`"}`)
	token := e.Next(s.t, "SubscriptionConfirmation").Token
	must(s.t, errorOf(s.sns(control).Call("ConfirmSubscription", "TopicArn", harness.TopicARN+topic, "Token", token)))
}

// accessFile describes the subject's entries in a configuration file. The zero value has none.
type accessFile struct {
	password, secret string
	role, token      bool
}

var (
	complete     = accessFile{password, password, true, true}
	withoutLogin = accessFile{role: true, token: true}
	otherSecret  = accessFile{"another-password", "another-secret", true, true}
)

func (f accessFile) yaml() string {
	users := fmt.Sprintf("{name: %s, password: %q}, {name: manager, password: %[2]q}", control, password)
	keys := fmt.Sprintf("{id: %s, secret: %q}, {id: manager, secret: %[2]q}", control, password)
	operators := control
	tokens := ""
	if f.password != "" {
		users += fmt.Sprintf(", {name: %s, password: %q}", subject, f.password)
	}
	if f.secret != "" {
		keys += fmt.Sprintf(", {id: %s, secret: %q}", subject, f.secret)
	}
	if f.role {
		operators += ", " + subject
	}
	if f.token {
		tokens = "{name: ci, role: operator, secret: " + operatorToken + "}"
	}
	return fmt.Sprintf("users: [%s]\nsqs: {access_keys: [%s]}\nadmin: {roles: {operator: [%s]}, tokens: [%s]}\n",
		users, keys, operators, tokens)
}

// deployment is a site whose files and processes a test can change.
type deployment struct {
	*site
	config, data string
	shard        *harness.Shard // nil for a standalone broker
}

func (d *deployment) write(f accessFile) { must(d.t, os.WriteFile(d.config, []byte(f.yaml()), 0o600)) }

func (d *deployment) start() {
	d.node = harness.StartNode(d.t, "--config", d.config, "--data", d.data, allowWebhooks)
}

// A step changes the deployment, and lists the work that must run afterward.
type step struct {
	do   func(*deployment)
	want running
}

func command(line string) func(*deployment) {
	return func(d *deployment) { harness.CLI(d.t, d.node, strings.Fields(of(subject, line))...) }
}

// previewed makes an admin request, after checking that it announces its effect on the operator's webhook.
func previewed(line, verb string) func(*deployment) {
	return func(d *deployment) {
		preview := d.do(subject, strings.Replace(line, "discard", "dry_run", 1))
		announced := strings.Count(preview, `to SNS topic \"eve-admin\" (operator \"eve\")`)
		if announced != 1 || !strings.Contains(preview, "the change "+verb+" the webhook") {
			d.t.Errorf("the preview does not say once that the change %s the webhook: %s", verb, preview)
		}
		d.do(subject, line)
	}
}

func calling(lines ...string) func(*deployment) {
	return func(d *deployment) { requests(lines...)(d.site, "", subject) }
}

func reloading(f accessFile) func(*deployment) {
	return func(d *deployment) {
		d.write(f)
		harness.CLI(d.t, d.node, "reload", "--yes")
	}
}

func restarting(f accessFile) func(*deployment) {
	return func(d *deployment) {
		d.node.Stop()
		d.write(f)
		d.start()
	}
}

func applying(f accessFile) func(*deployment) {
	return func(d *deployment) {
		d.write(f)
		harness.CLI(d.t, d.node, "definitions", "apply", "--config", d.config, "--yes")
	}
}

func restoring(d *deployment) {
	file := filepath.Join(d.t.TempDir(), "backup.tar")
	harness.CLI(d.t, d.node, "backup", "download", file)
	d.node.Stop()
	d.data = filepath.Join(d.t.TempDir(), "data")
	harness.RunAtRoot(d.t, os.Getenv(harness.BrokerVariable), "restore", file, "--data", d.data)
	d.start()
}

func failingOver(d *deployment) {
	d.shard.AwaitHealthy()
	former := d.shard.Primary()
	former.Kill()
	d.node = d.shard.Primary(former).Node
}

const (
	addPassword = `POST users?discard=true {"name": "USER", "password": "` + password + `", "role": "operator"}`
	addKey      = `POST access-keys?discard=true {"id": "USER", "secret": "` + password + `"}`
	addOtherKey = `POST access-keys?discard=true {"id": "USER", "secret": "another-secret"}`
	removeKey   = "DELETE access-keys/USER?discard=true"
)

var removals = []struct {
	name      string
	clustered bool
	file      accessFile // at the start
	requests  []string   // add the entries that the file lacks
	steps     []step
}{
	{
		name: "user rm", file: accessFile{token: true}, requests: []string{addPassword, addKey},
		steps: []step{
			{previewed("DELETE users/USER?discard=true", "pauses"), nothing},
			{restarting(accessFile{token: true}), nothing},
			{calling(addPassword), ofName},
			{command("sns resume --user USER"), ofName | operatorHook},
			{command("user adopt USER"), resumed &^ deletedByRm},
		},
	},
	{
		name: "user rm that keeps webhooks", file: accessFile{token: true}, requests: []string{addPassword, addKey},
		steps: []step{
			{command("user rm USER --keep-webhooks --yes"), operatorHook},
			{restoring, operatorHook},
		},
	},
	{
		name: "user disable", file: complete,
		steps: []step{
			{previewed("POST users/USER/disable?discard=true", "stops"), nothing},
			{command("user enable USER"), resumed},
		},
	},
	{
		name: "role removal", file: accessFile{token: true}, requests: []string{addPassword, addKey},
		steps: []step{
			{previewed(`PATCH users/USER?discard=true {"role": "monitor"}`, "stops"), asClient},
			{command("user set USER --role operator"), everything},
			{command("user set USER --role none --yes"), asClient},
			{command("sns resume --user USER"), everything},
		},
	},
	{
		name: "role removal from the file", file: complete,
		steps: []step{
			{reloading(accessFile{password, password, false, true}), asClient},
			{restarting(accessFile{password, password, false, true}), asClient},
		},
	},
	{
		name: "key rm", file: accessFile{password: password, role: true, token: true}, requests: []string{addKey},
		steps: []step{
			{reloading(withoutLogin), asClient},
			{calling(removeKey), nothing},
			{calling(addKey), asClient &^ task},
			{calling(removeKey, addOtherKey), ofName},
		},
	},
	{
		name: "reload", file: complete,
		steps: []step{
			{reloading(withoutLogin), nothing},
			{reloading(complete), resumed},
			{reloading(withoutLogin), nothing},
			{reloading(otherSecret), ofName},
			{restarting(otherSecret), ofName},
			{command("user adopt USER"), resumed},
		},
	},
	{
		name: "restart", file: complete,
		steps: []step{
			{restarting(withoutLogin), nothing},
			{restarting(complete), resumed},
			{restarting(withoutLogin), nothing},
			{restoring, nothing},
			{restarting(otherSecret), ofName},
			{command("user adopt USER"), resumed},
		},
	},
	{
		name: "definitions apply", clustered: true, file: complete,
		steps: []step{
			{applying(withoutLogin), nothing},
			{applying(complete), resumed},
			{applying(otherSecret), resumed},
			{applying(withoutLogin), nothing},
			{failingOver, nothing},
			{applying(complete), ofName},
			{command("user adopt USER"), resumed},
		},
	},
	{
		name: "rotation, the end of a token and a restore", file: complete,
		steps: []step{
			{reloading(otherSecret), everything},
			{restarting(complete), everything},
			{reloading(accessFile{password, password, true, false}), everything},
			{restoring, everything},
		},
	},
	{
		name: "rotation by command", file: accessFile{token: true}, requests: []string{addPassword, addKey},
		steps: []step{
			{command("user set USER --generate"), everything},
			{calling(`POST access-keys {"id": "second", "user": "USER"}`, removeKey), everything},
			{command("user key add second --replace"), everything},
		},
	},
}

func TestEveryRemovalStopsEverythingThatItShould(t *testing.T) {
	tier.Integration(t)
	t.Parallel()
	for _, r := range removals {
		t.Run(r.name, func(t *testing.T) {
			t.Parallel()
			d := &deployment{
				site:   &site{t: t, subscriptions: map[string]string{}, webhookCalls: map[string]*atomic.Int64{}},
				config: filepath.Join(t.TempDir(), "broker.yaml"),
				data:   filepath.Join(t.TempDir(), "data"),
			}
			d.write(r.file)
			if r.clustered {
				d.shard = harness.StartShards(t, 1, "--config", d.config, allowWebhooks).Shards[0]
				d.node = d.shard.Primary().Node
			} else {
				d.start()
			}
			calling(r.requests...)(d)
			for _, user := range []string{subject, control} {
				for _, w := range leftWorks() {
					if strings.HasPrefix(w.target, "USER-") {
						d.do(user, `POST queues {"name": "`+w.target+`"}`)
					}
					w.setUp(d.site, user)
				}
			}

			d.check("the setup", everything)
			for i, s := range r.steps {
				s.do(d)
				d.check(fmt.Sprint("step ", i+1), s.want)
			}
		})
	}
}

func (d *deployment) passedOn(user string, w leftWork) int64 {
	if w.target == "" {
		return d.webhookCalls[of(user, w.hook)].Load()
	}
	return d.count(user, w.work)
}

// check verifies that the wanted work of the subject runs, that the rest has stopped, and that all work of the control runs.
func (d *deployment) check(after string, want running) {
	d.t.Helper()
	want |= operatorsOther
	d.awaitProgress(after, want) // lets the deliveries in flight finish
	before := map[string]int64{}
	for _, w := range leftWorks() {
		before[w.name] = d.passedOn(subject, w)
	}
	d.awaitProgress(after, want)
	for _, w := range leftWorks() {
		if n := d.passedOn(subject, w) - before[w.name]; want&w.class == 0 && n > 0 {
			d.t.Errorf("after %s: the %s has passed on %d messages", after, w.name, n)
		}
	}
}

// awaitProgress triggers all work, and waits until that which must run has passed a message on.
func (d *deployment) awaitProgress(after string, want running) {
	d.t.Helper()
	var waits []func()
	for _, user := range []string{subject, control} {
		for _, w := range leftWorks() {
			before := d.passedOn(user, w)
			if w.trigger != nil {
				w.trigger(d.site, user)
			}
			if user == subject && want&w.class == 0 {
				continue
			}
			waits = append(waits, func() {
				if harness.Eventually(timeout, func() (bool, error) { return d.passedOn(user, w) > before, nil }) != nil {
					d.t.Fatalf("after %s: the %s of the user %q has stopped", after, w.name, user)
				}
			})
		}
	}
	d.probes++
	for _, wait := range waits {
		wait()
	}
}
