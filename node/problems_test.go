package node_test

import (
	"context"
	"crypto/rand"
	"encoding/json/v2"
	"errors"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"net/http/httputil"
	"net/url"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/valyala/fasthttp"

	"github.com/leasemq/broker"
	"github.com/leasemq/broker/configs"
	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/core/settings"
	"github.com/leasemq/broker/e2e/harness"
	"github.com/leasemq/broker/frontends/admin/adminapi"
	"github.com/leasemq/broker/frontends/frontendtest"
	"github.com/leasemq/broker/frontends/sns"
	internal "github.com/leasemq/broker/node"
	"github.com/leasemq/broker/storage"
)

// urlSecret is in the URLs of webhooks and triggers, and must appear in no report.
const urlSecret = "s3cr3t"

// noResponse is the value of problemNode.status with which the remote closes the connection.
const noResponse = -1

// problemNode is a node on fake time, and a remote server on real time. The server closes each connection after one request,
// because fake time stands still while a socket is open.
type problemNode struct {
	*broker.Node
	t         *testing.T
	listeners map[string]*frontendtest.PipeListener // by port
	remoteURL string
	status    atomic.Int32 // with which the remote responds; 0 if it works
}

// startRemote starts the remote server. It confirms subscriptions, accepts requests, and passes SQS calls to another broker.
func (n *problemNode) startRemote(t *testing.T, tokens chan<- string) {
	_ = new(fasthttp.ResponseHeader).Header() // starts a goroutine that never ends, and so must not start on fake time
	other := run(t, broker.Set("queues", "{q: {}}"))
	toBroker := httputil.NewSingleHostReverseProxy(&url.URL{Scheme: "http", Host: other.Addr("sqs")})
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		w.Header().Set("Connection", "close")
		switch status := n.status.Load(); {
		case r.Header.Get("X-Amz-Sns-Message-Type") == "SubscriptionConfirmation":
			var m struct{ Token string }
			_ = json.UnmarshalRead(r.Body, &m)
			tokens <- m.Token
		case status == noResponse:
			panic(http.ErrAbortHandler)
		case status != 0:
			w.WriteHeader(int(status))
		case r.Header.Get("X-Amz-Target") != "":
			toBroker.ServeHTTP(w, r)
		}
	}))
	t.Cleanup(server.Close)
	n.remoteURL = server.URL
}

// start starts the node with pairs of keys and values, in which REMOTE stands for the remote's URL.
func (n *problemNode) start(t *testing.T, pairs ...string) {
	n.t = t
	t.Cleanup(func() { time.Sleep(time.Minute) }) // a goroutine of the SQS server sleeps on after the node has closed
	n.listeners = map[string]*frontendtest.PipeListener{}
	options := []broker.Option{
		broker.Data(t.TempDir()), broker.Set("sns.allowed_endpoints", "127.0.0.1"),
		broker.Set("admin.listen", "127.0.0.1:1"), broker.Set("sqs.listen", "127.0.0.1:2"),
		broker.Set("stomp.listen", "127.0.0.1:3"),
		internal.WithStorage(func(o *storage.Options) { o.FS, o.Profile.MemTableBytes = vfs.NewMem(), 1<<20 }),
		internal.WithListen(func(address string) net.Listener {
			_, port, _ := net.SplitHostPort(address)
			n.listeners[port] = frontendtest.NewPipeListener()
			return n.listeners[port]
		}),
	}
	for i := 0; i < len(pairs); i += 2 {
		options = append(options, broker.Set(pairs[i], strings.ReplaceAll(pairs[i+1], "REMOTE", n.remoteURL)))
	}
	n.Node = run(t, options...)
}

// call sends a request that must succeed to a port of the node, and returns the body of the response.
func (n *problemNode) call(port, method, path, body string) string {
	n.t.Helper()
	client := http.Client{Transport: &http.Transport{
		DisableKeepAlives: true,
		DialContext: func(context.Context, string, string) (net.Conn, error) {
			return n.listeners[port].Dial(n.t), nil
		},
	}}
	req, err := http.NewRequest(method, "http://127.0.0.1:"+port+path, strings.NewReader(body))
	noError(n.t, err)
	if port == "1" {
		req.Header.Set("Content-Type", "application/json")
	}
	res, err := client.Do(req)
	noError(n.t, err)
	defer res.Body.Close()
	b, err := io.ReadAll(res.Body)
	noError(n.t, err)
	if res.StatusCode >= 300 {
		n.t.Fatalf("%s %s = %d %s", method, path, res.StatusCode, b)
	}
	return string(b)
}

func (n *problemNode) api(method, path, body string) string {
	n.t.Helper()
	return n.call("1", method, "/api/v1/"+path, body)
}

func (n *problemNode) overview() (o adminapi.Overview) {
	n.t.Helper()
	noError(n.t, json.Unmarshal([]byte(n.api("GET", "overview", "")), &o))
	return o
}

// series returns the lines of the metric broker_problems.
func (n *problemNode) series() (lines string) {
	n.t.Helper()
	for line := range strings.Lines(n.call("1", "GET", "/metrics", "")) {
		if strings.HasPrefix(line, "broker_problems{") {
			lines += line
		}
	}
	return lines
}

func (n *problemNode) wantNoProblem(when string) {
	n.t.Helper()
	if got := n.overview().Problems; len(got) > 0 {
		n.t.Errorf("%s, the problems are %q, want none", when, got)
	}
	if got := n.series(); got != `broker_problems{cause="",kind="",remedy="",subject=""} 0`+"\n" {
		n.t.Errorf("%s, the metric is %q, want 0", when, got)
	}
}

func (n *problemNode) contains(what, got string, parts ...string) {
	n.t.Helper()
	for _, part := range parts {
		if !strings.Contains(got, part) {
			n.t.Errorf("%s lacks %q: %s", what, part, got)
		}
	}
}

func (n *problemNode) create(name string, edit func(*settings.QueueConfig)) {
	n.t.Helper()
	cfg := settings.DefaultQueueConfig(settings.KindStandard)
	if edit != nil {
		edit(&cfg)
	}
	_, _, err := n.Client().Declare(n.t.Context(), name, cfg)
	noError(n.t, err)
}

func (n *problemNode) send(queue string) {
	n.t.Helper()
	n.api("POST", "queues/"+queue+"/messages", `{"messages": [{"body": "m"}]}`)
}

func (n *problemNode) stomp(pairs ...string) *harness.STOMPClient {
	n.t.Helper()
	conn := n.listeners["3"].Dial(n.t)
	n.t.Cleanup(func() { conn.Close() })
	c, err := harness.ConnectSTOMP(conn, pairs...)
	noError(n.t, err)
	return c
}

// flood sends large messages until one is refused for a share, and checks that the sender learns the cause.
func (n *problemNode) flood(destination string) {
	n.t.Helper()
	c := n.stomp()
	var err error
	for err == nil {
		var body strings.Builder
		for body.Len() < 200_000 {
			body.WriteString(rand.Text())
		}
		err = c.Do("SEND", body.String(), "destination", destination, "persistent", "true")
		time.Sleep(time.Second) // lets the store measure itself
	}
	n.contains("the sender's error", err.Error(), "Queue is full", "a subscriber has used its share of the store")
	if strings.Contains(err.Error(), "gone") {
		n.t.Errorf("the sender's error names the subscriber: %v", err)
	}
}

// schedule adds the schedule "tick" for the queue q, and waits until its first run is due.
func (n *problemNode) schedule(prevent func()) {
	n.api("PUT", "schedules/tick", `{"cron": "* * * * *", "queue": "q", "message": {"body": "m"}}`)
	prevent()
	time.Sleep(time.Until(time.Now().Truncate(time.Minute).Add(time.Minute)))
}

func (n *problemNode) reload(pairs ...string) error {
	c := n.Config()
	for i := 0; i < len(pairs); i += 2 {
		noError(n.t, c.Set(pairs[i], pairs[i+1]))
	}
	return n.reloadFrom(&configs.Loaded{Config: c}, nil)
}

func (n *problemNode) reloadFrom(loaded *configs.Loaded, loadErr error) error {
	load := func() (*configs.Loaded, error) { return loaded, loadErr }
	_, err := (*internal.Node)(n.Node).ReloadFrom(load, true /* confirmed */)
	return err
}

const snsNews = "plugins/sns/topics/news"

func (n *problemNode) unsubscribe() {
	var list sns.SubscriptionList
	noError(n.t, json.Unmarshal([]byte(n.api("GET", snsNews+"/subscriptions", "")), &list))
	n.api("DELETE", snsNews+"/subscriptions/"+list.Subscriptions[0].ID, "")
}

type problemCase struct {
	name     string
	settings []string
	cause    func(*problemNode)
	kind     string
	want     []string                      // parts of the problem: its subject, cause and remedy
	check    func(*problemNode)            // optional; runs while the problem is listed
	cures    map[string]func(*problemNode) // each one ends the problem
}

func problemCases(tokens <-chan string) []problemCase {
	type cures = map[string]func(*problemNode)
	request := func(method, path string) func(*problemNode) {
		return func(n *problemNode) { n.api(method, path, "") }
	}
	create := func(name string) func(*problemNode) { return func(n *problemNode) { n.create(name, nil) } }
	repair := func(n *problemNode) { n.status.Store(0) }
	failWith := func(status int32) func(*problemNode) {
		return func(n *problemNode) {
			n.status.Store(status)
			n.send("q")
		}
	}
	fillQueue := func(n *problemNode) {
		n.create("q", func(c *settings.QueueConfig) { c.MaxMessages = 1 })
		n.send("q")
	}
	useDeadLetterQueue := func(n *problemNode, expired bool) {
		n.create("dlq", nil)
		n.create("q", func(c *settings.QueueConfig) {
			c.Redelivery.DeadLetterQueue = "dlq"
			c.Redelivery.ClientTarget = "dlq" // as with an SQS redrive policy, whose queue is not created on demand
			c.Redelivery.MaxReceives = 1
			c.ExpiredToDLQ = expired
		})
		n.api("DELETE", "queues/dlq", "")
	}
	receiveTwice := func(n *problemNode) {
		for range 2 {
			n.call("2", "POST", "/000000000000/q?Version=2012-11-05&Action=ReceiveMessage&VisibilityTimeout=1", "")
			time.Sleep(2 * time.Second)
		}
	}
	triggers := []string{
		"queues", "{q: {redelivery: {delay: 10s}}}", "triggers", "[{queue: q, url: 'REMOTE/" + urlSecret + "'}]",
	}
	removeTrigger := func(n *problemNode) { noError(n.t, n.reload("triggers", "[]")) }
	publish := func(n *problemNode) { n.call("2", "POST", snsRequest+"Publish&Message=m", "") }
	confirm := func(n *problemNode) { n.call("2", "POST", snsRequest+"ConfirmSubscription&Token="+<-tokens, "") }
	repairWebhook := func(n *problemNode) {
		repair(n)
		publish(n)
	}
	staysListed := func(n *problemNode) {
		time.Sleep(2 * time.Hour) // longer than the tracker remembers a failure whose state is unknown
		if got := n.overview().Problems; len(got) != 1 {
			n.t.Errorf("the problems are later %q, want one", got)
		}
	}
	declaredWebhook := []string{"sns.topics", "[{name: news, subscriptions: [{url: 'REMOTE/" + urlSecret + "', " +
		`delivery_policy: '{"healthyRetryPolicy": {"numRetries": 0, "minDelayTarget": 1, "maxDelayTarget": 1}}'}]}]`}
	loseOneMessage := func(status int32) func(*problemNode) {
		return func(n *problemNode) {
			confirm(n)
			time.Sleep(time.Second) // lets the confirmation request end, because any success ends a failure
			n.status.Store(status)
			publish(n)
		}
	}
	removeWebhook := func(n *problemNode) { noError(n.t, n.reload("sns.topics", "[{name: news}]")) }
	var token string

	return []problemCase{{
		name: "abandoned subscription", kind: "publish", settings: []string{"storage.max_size", "16MiB"},
		cause: func(n *problemNode) {
			c := n.stomp("client-id", "gone")
			c.Must(n.t, "SUBSCRIBE", "", "id", "1", "destination", "/topic/dev", "activemq.subscriptionName", "s")
			c.Must(n.t, "DISCONNECT", "")
			n.flood("/topic/dev")
		},
		want:  []string{`"dsub/gone/s"`, "used their share of the store", "broker queue rm dsub/gone/s"},
		check: func(n *problemNode) { n.contains("the warning", n.api("GET", "node", ""), "are refused now") },
		cures: cures{"deleted": request("DELETE", "queues/dsub%2Fgone%2Fs")},
	}, {
		name: "copies beyond a share", kind: "publish",
		settings: []string{"storage.max_size", "16MiB", "queues", "{q: {}}", "topics.bindings", "[{filter: dev, queue: q}]"},
		cause:    func(n *problemNode) { n.flood("/topic/dev") },
		want:     []string{`queue "q"`, "a share of the store is used up", "raise storage.max_size"},
		cures:    cures{"purged": request("POST", "queues/q/purge")},
	}, {
		name: "schedule without a queue", kind: "schedule",
		cause: func(n *problemNode) {
			n.create("q", nil)
			n.schedule(func() { n.api("DELETE", "queues/q", "") })
		},
		want: []string{`schedule "tick"`, `queue "q" does not exist`, "broker queue create q", "broker schedule rm tick"},
		check: func(n *problemNode) {
			if got := n.overview().Attention; len(got) > 0 {
				n.t.Errorf("%v needs attention, want no queue", got)
			}
			n.contains("the list of schedules", n.api("GET", "schedules", ""), `"error"`, "does not exist")
			explanation := n.api("GET", "queues/$scheduled%2Frepeats-named/explain", "")
			n.contains("the explanation", explanation, "schedule_failing", "tick", "does not exist")
			if strings.Contains(strings.ToLower(explanation), "consumer") {
				n.t.Errorf("the explanation blames a consumer: %s", explanation)
			}
		},
		cures: cures{"created": create("q"), "removed": request("DELETE", "schedules/tick")},
	}, {
		name: "schedule with a full queue", kind: "schedule",
		cause: func(n *problemNode) {
			fillQueue(n)
			n.schedule(func() {})
		},
		want:  []string{`schedule "tick"`, `queue "q" is full`, "raise its limit"},
		cures: cures{"purged": request("POST", "queues/q/purge")},
	}, {
		name: "delayed topic message", kind: "schedule",
		cause: func(n *problemNode) {
			fillQueue(n)
			noError(n.t, n.Client().Bind(n.t.Context(), core.Binding{Filter: "dev", Queue: "q"}))
			p := core.TopicPublish{Topic: "dev", Messages: []core.Message{{Delay: time.Second}}}
			_, err := n.Client().PublishTopic(n.t.Context(), p, nil)
			noError(n.t, err)
		},
		want:  []string{`topic "dev"`, `queue "q": queue is full`, "make room"},
		cures: cures{"purged": request("POST", "queues/q/purge")},
	}, {
		name: "webhook", kind: "webhook",
		cause: func(n *problemNode) {
			n.api("PUT", snsNews, "{}")
			n.api("POST", snsNews+"/subscriptions", `{"url": "`+n.remoteURL+"/"+urlSecret+`"}`)
			time.Sleep(time.Second)
			n.call("2", "POST", snsRequest+"ConfirmSubscription&Token="+<-tokens, "")
			n.status.Store(http.StatusBadGateway)
			n.call("2", "POST", snsRequest+"Publish&Message=m", "")
		},
		want:  []string{`SNS topic "news"`, "status 502", "broker sns unsubscribe news"},
		cures: cures{"unsubscribed": (*problemNode).unsubscribe, "repaired": repairWebhook},
	}, {
		name: "webhook that is gone", kind: "webhook", settings: declaredWebhook, cause: loseOneMessage(http.StatusGone),
		want:  []string{`SNS topic "news"`, "status 410", "publish a message"},
		check: staysListed,
		cures: cures{"repaired": repairWebhook, "removed": removeWebhook},
	}, {
		name: "webhook without a response", kind: "webhook", settings: declaredWebhook, cause: loseOneMessage(noResponse),
		want:  []string{`SNS topic "news"`, "EOF"},
		check: staysListed,
		cures: cures{"repaired": repairWebhook},
	}, {
		name: "unconfirmed webhook", kind: "webhook", settings: declaredWebhook,
		cause: func(*problemNode) { token = <-tokens },
		want:  []string{`SNS topic "news"`, "has not confirmed", "SubscribeURL", "broker reload"},
		cures: cures{"removed": removeWebhook, "confirmed": func(n *problemNode) {
			n.call("2", "POST", snsRequest+"ConfirmSubscription&Token="+token, "")
		}},
	}, {
		name: "subscription without a queue", kind: "copy",
		cause: func(n *problemNode) {
			n.api("PUT", snsNews, "{}")
			n.api("POST", snsNews+"/subscriptions", `{"queue": "q"}`)
			n.call("2", "POST", snsRequest+"Publish&Message=m", "")
		},
		want:  []string{`topic "sns/news"`, "the queue does not exist", "broker queue create q"},
		cures: cures{"created": create("q"), "unsubscribed": (*problemNode).unsubscribe},
	}, {
		name: "forwarding rule", kind: "copy",
		cause: func(n *problemNode) {
			n.create("q", func(c *settings.QueueConfig) { c.Forwarding.CopyTo = []string{"audit"} })
			n.send("q")
		},
		want:  []string{`rule of queue "q"`, `"audit" does not exist`, "broker queue create audit"},
		cures: cures{"created": create("audit"), "deleted": request("DELETE", "queues/q")},
	}, {
		name: "unavailable worker", kind: "trigger", settings: triggers, cause: failWith(http.StatusServiceUnavailable),
		want:  []string{`trigger of queue "q"`, "503", "start the worker"},
		cures: cures{"repaired": repair, "paused": request("POST", "queues/q/pause"), "removed": removeTrigger},
	}, {
		name: "failing worker", kind: "trigger", settings: triggers, cause: failWith(http.StatusInternalServerError),
		want: []string{`trigger of queue "q"`, "500", "worker's log"},
		cures: cures{"repaired": func(n *problemNode) {
			repair(n)
			n.send("q")
		}},
	}, {
		name: "failing worker with rare retries", kind: "trigger", cause: failWith(http.StatusInternalServerError),
		settings: []string{"queues", "{q: {redelivery: {delay: 10m}}}", "triggers", "[{queue: q, url: 'REMOTE'}]"},
		want:     []string{`trigger of queue "q"`, "500"},
		cures:    cures{"purged": request("POST", "queues/q/purge")},
	}, {
		name: "worker that fails every message once", kind: "trigger",
		settings: []string{
			"queues", "{q: {dead_letter: {queue: dlq, max_receives: 1}}, dlq: {}}",
			"triggers", "[{queue: q, url: 'REMOTE'}]",
		},
		cause: func(n *problemNode) {
			failWith(http.StatusInternalServerError)(n)
			n.send("q")
			time.AfterFunc(35*time.Second, func() { n.send("q") })
		},
		want:  []string{`trigger of queue "q"`, "500"},
		cures: cures{"removed": removeTrigger},
	}, {
		name: "trigger without a queue", kind: "trigger", settings: triggers, cause: request("DELETE", "queues/q"),
		want:  []string{`trigger of queue "q"`, "does not exist", "create the queue"},
		cures: cures{"created": create("q"), "removed": removeTrigger},
	}, {
		name: "bridge link", kind: "bridge", cause: failWith(http.StatusServiceUnavailable),
		settings: []string{"queues", "{q: {}}", "bridge.site", "shop", "bridge.remotes", "[{name: hub, user: id, password: " +
			urlSecret + ", urls: ['sqs://us-east-1?endpoint=REMOTE'], links: [{name: up, direction: out, queue: q}]}]"},
		want:  []string{"bridge link hub/up", "broker bridge ls"},
		cures: cures{"repaired": repair},
	}, {
		name: "dead letter without a queue", kind: "dead_letter",
		cause: func(n *problemNode) {
			useDeadLetterQueue(n, false)
			n.send("q")
			receiveTwice(n)
		},
		want:  []string{`dead letters of queue "q"`, `"dlq", because it does not exist`, "broker queue create dlq"},
		cures: cures{"created": create("dlq"), "deleted": request("DELETE", "queues/q")},
	}, {
		name: "expired message without a queue", kind: "dead_letter",
		cause: func(n *problemNode) {
			useDeadLetterQueue(n, true)
			n.api("POST", "queues/q/messages", `{"messages": [{"body": "m", "ttl": "1s"}]}`)
			time.Sleep(2 * time.Second)
			receiveTwice(n)
		},
		want:  []string{`dead letters of queue "q"`, `"dlq", because it does not exist`},
		cures: cures{"created": create("dlq")},
	}, {
		name: "declaration", kind: "configuration",
		cause: func(n *problemNode) {
			n.create("q", nil)
			noError(n.t, n.reload("queues", "{q: {priority: true}}"))
		},
		want: []string{"queue q: priority", "cannot be changed", "broker reload"},
		check: func(n *problemNode) {
			noError(n.t, n.reload("queues", "{q: {priority: true}}"))
			if len(n.overview().Problems) == 0 {
				n.t.Error("a reload that changes nothing hides the problem")
			}
		},
		cures: cures{"corrected": func(n *problemNode) { noError(n.t, n.reload("queues", "{q: {}}")) }},
	}, {
		name: "declared setting changed by command", kind: "configuration", settings: []string{"queues", "{q: {delay: 1s}}"},
		cause: func(n *problemNode) {
			_, err := n.Client().Configure(n.t.Context(), "q", func(c *settings.QueueConfig) error {
				c.Delay = 2 * time.Second
				return nil
			})
			noError(n.t, err)
		},
		want:  []string{"queue q: delay differs", "remove that cause, and run 'broker reload' if the problem remains"},
		cures: cures{"declared": func(n *problemNode) { noError(n.t, n.reload("queues", "{q: {delay: 2s}}")) }},
	}, {
		name: "failed reload", kind: "configuration",
		cause: func(n *problemNode) {
			_ = n.reloadFrom(nil, errors.New(urlSecret))
		},
		want:  []string{"the last reload failed", "broker reload"},
		cures: cures{"reloaded": func(n *problemNode) { noError(n.t, n.reload()) }},
	}}
}

func TestLastingFailuresAreProblemsUntilTheirCauseGoes(t *testing.T) {
	tokens := make(chan string, 1)
	n := new(problemNode)
	n.startRemote(t, tokens)
	for _, c := range problemCases(tokens) {
		for name, cure := range c.cures {
			t.Run(c.name+"/"+name, func(t *testing.T) {
				synctest.Test(t, func(t *testing.T) {
					n.status.Store(0)
					n.start(t, c.settings...)
					c.cause(n)
					time.Sleep(40 * time.Second)
					n.wantNoProblem("after 40 seconds")

					time.Sleep(40 * time.Second)
					problems := n.overview().Problems
					if len(problems) != 1 {
						t.Fatalf("the problems are %q, want one", problems)
					}
					t.Log(problems[0])
					n.contains("the problem", problems[0], c.want...)
					series := n.series()
					n.contains("the metric", series, `kind="`+c.kind+`"`, "} 1\n")
					if strings.Contains(problems[0]+series, urlSecret) || strings.Contains(series, "127.0.0.1") {
						t.Errorf("a report reveals too much:\n%s\n%s", problems[0], series)
					}
					for _, probe := range []string{"/livez", "/readyz", "/healthz", "/primaryz"} {
						n.call("1", "GET", probe, "")
					}
					if c.check != nil {
						c.check(n)
					}

					cure(n)
					time.Sleep(35 * time.Second) // the longest pause between attempts
					n.wantNoProblem("after the cure")
				})
			})
		}
	}
}

func TestBriefFailuresAndPendingRestartsAreNoProblems(t *testing.T) {
	n := new(problemNode)
	n.startRemote(t, nil)
	synctest.Test(t, func(t *testing.T) {
		n.start(t, "queues", "{q: {}}", "triggers", "[{queue: q, url: 'REMOTE'}]")
		noError(t, n.reload("storage.max_size", "1GiB"))
		for range 4 {
			n.status.Store(http.StatusServiceUnavailable)
			n.send("q")
			time.Sleep(50 * time.Second)
			n.wantNoProblem("during a brief outage")
			n.status.Store(0)
			time.Sleep(5 * time.Second)
		}
		n.contains("the warnings", n.api("GET", "node", ""), "restart to apply")
	})
}

func TestOneDeadLetterOfAWorkerIsNoProblem(t *testing.T) {
	n := new(problemNode)
	n.startRemote(t, nil)
	synctest.Test(t, func(t *testing.T) {
		n.start(t, "queues", "{q: {redelivery: {delay: 20s}, dead_letter: {queue: dlq, max_receives: 3}}, dlq: {}}",
			"triggers", "[{queue: q, url: 'REMOTE'}]")
		n.status.Store(http.StatusInternalServerError)
		n.send("q")
		time.Sleep(70 * time.Second)
		n.wantNoProblem("after the message has become a dead letter")
	})
}

func TestSMSSubscriptionIsNoProblem(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := new(problemNode)
		n.start(t, "dev", "true")
		n.api("PUT", snsNews, "{}")
		n.call("2", "POST", snsRequest+"Subscribe&Protocol=sms&Endpoint=15550100", "")
		n.call("2", "POST", snsRequest+"Publish&Message=m", "")
		time.Sleep(2 * time.Minute)
		n.wantNoProblem("after a text message was discarded")
	})
}
