package node_test

import (
	"context"
	"crypto/rand"
	"encoding/base64"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"net/url"
	"os"
	"path/filepath"
	"regexp"
	"runtime"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/aws/aws-sdk-go-v2/aws"
	v4 "github.com/aws/aws-sdk-go-v2/aws/signer/v4"
	"github.com/aws/aws-sdk-go-v2/service/sqs"

	"github.com/leasemq/broker"
	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/core/settings"
	"github.com/leasemq/broker/frontends/bridge"
	"github.com/leasemq/broker/internal/definitions"
	"github.com/leasemq/broker/internal/testing/tier"
	"github.com/leasemq/broker/plugins"
)

const (
	resetPath    = "/_localstack/state/reset"
	baselinePath = "/_leasemq/state/baseline"
	topicPrefix  = "arn:aws:sns:us-east-1:000000000000:"
)

func runDev(t *testing.T, options ...broker.Option) *broker.Node {
	t.Helper()
	return run(t, append([]broker.Option{
		broker.Set("dev", "true"), broker.WithFrontends("sqs", "stomp", "mqtt", "openwire", "amqp"),
		broker.Set("queues", "{orders: {}, jobs.fifo: {}}"), broker.Set("sns.topics", "[{name: events, subscriptions: [{queue: orders}]}]"),
	}, options...)...)
}

// postAWS sends a request to the SQS port, and returns the response's body. The header "Key" signs an empty body as ID:SECRET.
func postAWS(t *testing.T, n *broker.Node, want int, path, body string, headers ...string) string {
	t.Helper()
	req, _ := http.NewRequestWithContext(t.Context(), "POST", "http://"+n.Addr("sqs")+path, strings.NewReader(body))
	for pair := range slices.Chunk(headers, 2) {
		req.Header.Set(pair[0], pair[1])
	}
	req.Host = req.Header.Get("Host")
	if id, secret, ok := strings.Cut(req.Header.Get("Key"), ":"); ok {
		const emptyHash = "e3b0c44298fc1c149afbf4c8996fb92427ae41e4649b934ca495991b7852b855"
		key := aws.Credentials{AccessKeyID: id, SecretAccessKey: secret}
		service := "sqs"
		if req.URL.Query().Get("Version") == "2010-03-31" {
			service = "sns"
		}
		noError(t, v4.NewSigner().SignHTTP(t.Context(), key, req, emptyHash, service, "us-east-1", time.Now()))
	}
	res, err := http.DefaultClient.Do(req)
	if err != nil {
		t.Errorf("POST %s %s: %v", path, body, err)
		return ""
	}
	defer res.Body.Close()
	got, err := io.ReadAll(res.Body)
	if err != nil || res.StatusCode != want {
		t.Errorf("POST %s %s %q = %d %s (error %v), want %d", path, body, headers, res.StatusCode, got, err, want)
	}
	return string(got)
}

// wantDepths checks the names and message counts of all queues, including internal ones.
func wantDepths(t *testing.T, n *broker.Node, want string) {
	t.Helper()
	names, err := n.Client().Queues(t.Context(), "", "", 100)
	noError(t, err)
	for i, name := range names {
		stats, err := n.Client().Stats(t.Context(), name)
		noError(t, err)
		names[i] = fmt.Sprint(name, "=", stats.Messages)
	}
	if got := strings.Join(names, " "); got != want {
		t.Fatalf("the queues are %q, want %q", got, want)
	}
}

func TestResetReturnsToTheDeclaredState(t *testing.T) {
	for name, store := range map[string]broker.Option{"memory": broker.Memory(), "disk": broker.Data(t.TempDir())} {
		t.Run(name, func(t *testing.T) {
			calls := make(chan context.Context, 10)
			hanging := httptest.NewServer(http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) {
				_, _ = io.Copy(io.Discard, r.Body)
				calls <- r.Context()
				<-r.Context().Done()
			}))
			t.Cleanup(hanging.Close)
			n := runDev(t, store, broker.Set("sqs.validation", "aws"))
			for range 2 { // any cooldown, deduplication ID or session that is left fails the second round
				raw, jms := subscribeEveryWay(t, n)
				publishToAll(t, n, raw, jms, "held")
				raw[0].exchange("\x33\x06\x00\x01r\x00\x07x", "\x40\x02\x00\x07") // retained
				sendAndReceive(t, n.Client(), "jobs.fifo", "once")
				applyOps(t, n, policyOp("p", ">", 0, `{"max_messages":7}`))
				for _, action := range []string{
					"CreateQueue&QueueName=gone", "DeleteQueue&QueueUrl=gone", "CreateQueue&QueueName=extra", "PurgeQueue&QueueUrl=orders",
					"SendMessage&QueueUrl=orders&MessageBody=x&DelaySeconds=900", "TagQueue&QueueUrl=orders&Tag.1.Key=a&Tag.1.Value=b",
					"CreateTopic&Name=extra", "Publish&Message=x&TopicArn=" + topicPrefix + "events", "DeleteTopic&TopicArn=" + topicPrefix + "events",
					"Subscribe&Protocol=http&TopicArn=" + topicPrefix + "extra&Endpoint=" + url.QueryEscape(hanging.URL),
				} {
					postAWS(t, n, 200, "/", "Action="+action)
				}
				delivery := <-calls
				var poll sync.WaitGroup
				poll.Go(func() { postAWS(t, n, 200, "/", "Action=ReceiveMessage&QueueUrl=extra&WaitTimeSeconds=20") })
				awaitAdmin(t, n, "/api/v1/connections", 200, `"extra"`)

				postAWS(t, n, 200, resetPath, "")
				poll.Wait()
				<-delivery.Done()
				for _, c := range raw {
					c.awaitClose()
				}
				wantDepths(t, n, "jobs.fifo=0 orders=0")
				postAWS(t, n, 404, "/", "Action=GetTopicAttributes&TopicArn="+topicPrefix+"extra")
				if c := config(t, n, "orders"); len(c.Tags) > 0 || c.MaxMessages == 7 {
					t.Errorf("the queue kept its tags or policy: %+v", c)
				}
				if status, body := callAdmin(t, n, "GET", "/api/v1/topics/retained", ""); status != 200 || strings.Contains(body, `"r"`) {
					t.Errorf("retained messages: %d %s", status, body)
				}
			}
			noError(t, n.Close())
			wantDepths(t, runDev(t, store), "jobs.fifo=0 orders=0")
		})
	}
}

func TestResetRestoresTheBaseline(t *testing.T) {
	n := runDev(t, broker.Data(t.TempDir()))
	postAWS(t, n, 200, "/", "Action=CreateQueue&QueueName=seeded")
	postAWS(t, n, 200, "/", "Action=Subscribe&Protocol=sqs&Endpoint=arn:aws:sqs:us-east-1:000000000000:seeded&TopicArn="+topicPrefix+"events")
	postAWS(t, n, 200, "/", "Action=SendMessage&QueueUrl=seeded&MessageBody=x")
	applyOps(t, n, policyOp("p", "seeded", 0, `{"max_messages":7}`))
	postAWS(t, n, 200, baselinePath, "")
	old := "none"
	for range 3 {
		out, err := sqsClient(n).ReceiveMessage(t.Context(), &sqs.ReceiveMessageInput{QueueUrl: new("seeded")})
		if err != nil || len(out.Messages) != 1 {
			t.Fatalf("ReceiveMessage = %v, %v; want the message of the baseline", out, err)
		}
		if deletes(t, n.Client(), "seeded", old) {
			t.Error("a handle from before the reset deleted the message")
		}
		old = *out.Messages[0].ReceiptHandle
		postAWS(t, n, 200, "/", "Action=Publish&Message=x&TopicArn="+topicPrefix+"events")
		wantDepths(t, n, "jobs.fifo=0 orders=1 seeded=2")
		postAWS(t, n, 200, "/", "Action=DeleteQueue&QueueUrl=seeded")
		applyOps(t, n, definitions.Remove(definitions.KindPolicy, "p"))
		noError(t, n.Reset(t.Context()))
		wantDepths(t, n, "jobs.fifo=0 orders=0 seeded=1")
		wantSetting(t, n, "seeded", "max_messages", "7 policy seeded")
	}
}

func TestResetFreesAFullStore(t *testing.T) {
	n := runDev(t, broker.Data(t.TempDir()), broker.Set("storage.max_size", "2MiB"))
	client, random := sqsClient(n), make([]byte, 100_000)
	send := func() error {
		_, _ = rand.Read(random) // never fails
		in := &sqs.SendMessageInput{QueueUrl: new("orders"), MessageBody: new(base64.StdEncoding.EncodeToString(random))}
		_, err := client.SendMessage(t.Context(), in, func(o *sqs.Options) { o.Retryer = aws.NopRetryer{} })
		return err
	}
	noError(t, send())
	eventually(t, "the store is full", func() bool { return send() != nil })
	noError(t, n.Reset(t.Context()))
	noError(t, send())
}

func TestResetCreatesTheQueuesOfBridgeLinks(t *testing.T) {
	n := run(t, broker.Configure(func(c *bridge.Config) {
		links := []bridge.Link{{Name: "out", Direction: "out", Queue: "forwarded"}}
		*c = bridge.Config{Site: "eu", Remotes: []bridge.Remote{{Name: "us", URLs: []string{"amqp://127.0.0.1:1"}, Links: links}}}
	}))
	for range 20 {
		noError(t, n.Reset(t.Context()))
		wantDepths(t, n, "forwarded=0")
	}
}

func TestReloadWaitsForAReset(t *testing.T) {
	n := runDev(t)
	var resets sync.WaitGroup
	defer resets.Wait()
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	resets.Go(func() {
		for n.Reset(ctx) == nil {
		}
	})
	for i := range 20 {
		if result := reloadWith(t, n, "queues", fmt.Sprintf("{q%d: {}}", i)); len(result.QueueChanges) != 1 {
			t.Fatalf("the reload did not create its queue: %+v", result)
		}
	}
}

func TestConcurrentResetsFailNoRequestAndLeakNothing(t *testing.T) {
	resetConcurrently(t, runDev(t), 15)
}

func TestThousandResets(t *testing.T) {
	tier.Slow(t)
	resetConcurrently(t, runDev(t), 250)
	resetConcurrently(t, runDev(t, broker.Data(t.TempDir())), 250)
}

func resetConcurrently(t *testing.T, n *broker.Node, rounds int) {
	noError(t, n.Reset(t.Context()))
	goroutines, heap := runtime.NumGoroutine(), liveHeapMiB()
	var clients sync.WaitGroup
	for range 4 {
		clients.Go(func() {
			for i := 0; i < rounds && !t.Failed(); i++ {
				postAWS(t, n, 200, "/", "Action=Publish&Message=x&TopicArn="+topicPrefix+"events")
				postAWS(t, n, 200, "/", "Action=SendMessage&QueueUrl=orders&MessageBody=x")
				postAWS(t, n, 200, resetPath, "")
			}
		})
	}
	clients.Wait()
	wantDepths(t, n, "jobs.fifo=0 orders=0")
	eventually(t, "the goroutines to end", func() bool { return runtime.NumGoroutine() < goroutines+50 })
	if grown := liveHeapMiB() - heap; grown > 32 {
		t.Errorf("the heap grew by %.0f MiB", grown)
	}
	noError(t, n.Close())
	if err := n.Reset(t.Context()); !errors.Is(err, core.ErrStopped) {
		t.Errorf("Reset after Close = %v, want ErrStopped", err)
	}
}

func TestResetRequestIsRestricted(t *testing.T) {
	refuses := func(n *broker.Node, status int, headers ...string) {
		t.Helper()
		declare(t, n.Client(), "kept", settings.KindStandard)
		postAWS(t, n, status, resetPath, "", headers...)
		postAWS(t, n, status, baselinePath, "", headers...)
		config(t, n, "kept")
	}
	production := run(t)
	noError(t, production.Reset(t.Context()))
	refuses(production, 404)

	n := runDev(t, broker.Set("allowed_origins", "*"))
	for _, headers := range [][]string{
		{"Origin", "https://example.org"},
		{"Origin", "null"},
		{"Origin", "http://" + n.Addr("sqs")},
		{"Sec-Fetch-Site", "same-origin"},
		{"Referer", "http://localhost:3000/"},
		{"User-Agent", "Mozilla/5.0", "Content-Type", "text/plain"},
		{"Host", "rebound.example.org"},
		{"X-Amz-Sns-Message-Type", "Notification"},
	} {
		refuses(n, 403, headers...)
	}
	if status, _ := get(t, "http://"+n.Addr("sqs")+resetPath); status != 404 {
		t.Errorf("GET = %d, want 404", status)
	}
	applyOps(t, n, userOp(t, "ann", "p"))
	refuses(n, 403) // although SQS itself is open

	dir := broker.Data(t.TempDir())
	n = runDev(t, dir, broker.Configure(withKeys))
	refuses(n, 403)
	refuses(n, 403, "Key", "billing:wrong")
	postAWS(t, n, 200, resetPath, "", "Key", "billing:b-secret")
	postAWS(t, n, 200, "/?Action=GetQueueUrl&QueueName=orders", "", "Key", "billing:b-secret")
	applyOps(t, n, rulesOp("user:billing", "queue all orders"), userOp(t, "orders-api", ""), definitions.Put(definitions.KindRole, "orders-api", definitions.Role{Role: "admin"}))
	postAWS(t, n, 200, resetPath, "", "Key", "orders-api:a-secret")
	refuses(n, 403, "Key", "billing:b-secret")
	noError(t, n.Close())
	refuses(runDev(t, dir, broker.Configure(withKeys)), 403, "Key", "billing:b-secret")
}

func TestResetIsAudited(t *testing.T) {
	path := filepath.Join(t.TempDir(), "audit.log")
	n := runDev(t, broker.Configure(withKeys), broker.Set("log.audit_file", path))
	applyOps(t, n, userOp(t, "orders-api", ""), definitions.Put(definitions.KindRole, "orders-api", definitions.Role{Role: "admin"}))
	postAWS(t, n, 200, baselinePath, "", "Key", "orders-api:a-secret")
	postAWS(t, n, 200, resetPath, "", "Key", "orders-api:a-secret")
	postAWS(t, n, 403, resetPath, "", "Key", "billing:b-secret")
	entries, err := os.ReadFile(path)
	noError(t, err)
	for _, want := range []string{
		`"changed".*"sqs".*"orders-api".*"state.baseline"`, `"changed".*"sqs".*"orders-api".*127.0.0.1.*"state.reset"`, `"denied".*"billing".*"state.reset"`,
	} {
		if !regexp.MustCompile(want).Match(entries) {
			t.Errorf("no entry matches %s:\n%s", want, entries)
		}
	}
}

func TestClusterCannotBeReset(t *testing.T) {
	dev := broker.Set("dev", "true")
	c := startSteadyCluster(t, dev, dev, dev)
	n := c.nodes[c.primary()]
	if body := postAWS(t, n, 404, resetPath, ""); !strings.Contains(body, "cluster") {
		t.Errorf("the response does not name the reason: %s", body)
	}
	if err := n.Reset(t.Context()); !errors.Is(err, plugins.ErrNoReset) {
		t.Errorf("Reset = %v, want ErrNoReset", err)
	}
}
