package node_test

import (
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net"
	"net/http"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/aws/aws-sdk-go-v2/aws"
	"github.com/aws/aws-sdk-go-v2/credentials"
	"github.com/aws/aws-sdk-go-v2/service/sqs"
	"github.com/aws/aws-sdk-go-v2/service/sqs/types"
	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/cockroachdb/pebble/v2/vfs/errorfs"
	"go.uber.org/goleak"

	"github.com/leasemq/broker"
	"github.com/leasemq/broker/configs"
	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/core/settings"
	internal "github.com/leasemq/broker/node"
	"github.com/leasemq/broker/storage"
)

// run starts a node that is closed when the test ends.
func run(t *testing.T, options ...broker.Option) *broker.Node {
	t.Helper()
	quiet := broker.WithLogger(slog.New(slog.DiscardHandler))
	node, err := broker.Run(t.Context(), append([]broker.Option{quiet, clustering}, options...)...)
	if err != nil {
		t.Fatalf("Run: %v", err)
	}
	t.Cleanup(func() {
		if err := node.Close(); err != nil {
			t.Errorf("Close: %v", err)
		}
	})
	return node
}

// startError returns the error from starting a node, and fails the test if there is none.
func startError(t *testing.T, options ...broker.Option) error {
	t.Helper()
	node, err := broker.Run(t.Context(), append([]broker.Option{clustering}, options...)...)
	if err == nil {
		_ = node.Close()
		t.Errorf("Run succeeded, want an error")
		return errors.New("accepted")
	}
	return err
}

func get(t *testing.T, url string) (int, string) {
	t.Helper()
	res, err := http.Get(url)
	if err != nil {
		t.Fatal(err)
	}
	defer res.Body.Close()
	b, err := io.ReadAll(res.Body)
	if err != nil {
		t.Fatal(err)
	}
	return res.StatusCode, string(b)
}

func TestEveryListenerIsUpWhenRunReturns(t *testing.T) {
	node := run(t)
	names := []string{"sqs", "stomp", "stomp_ws", "mqtt", "mqtt_ws", "admin"}
	for _, name := range names {
		c, err := net.Dial("tcp", node.Addr(name))
		if err != nil {
			t.Errorf("connect to listener %s: %v", name, err)
			continue
		}
		c.Close()
	}
	if addrs := node.Addrs(); len(addrs) != len(names) {
		t.Errorf("listeners are %v, want %v", addrs, names)
	}
	if status, body := get(t, "http://"+node.Addr("admin")+"/readyz"); status != 200 {
		t.Errorf("/readyz = %d %s, want 200", status, body)
	}
	if node.Addr("mqtt_tls") != "" {
		t.Error("a listener that was not started has an address")
	}
}

func TestContextCancellationStopsNode(t *testing.T) {
	ctx, cancel := context.WithCancel(t.Context())
	node, err := broker.Run(ctx, broker.WithLogger(slog.New(slog.DiscardHandler)))
	if err != nil {
		t.Fatal(err)
	}
	cancel()
	if err := node.Wait(); err != nil {
		t.Errorf("Wait: %v", err)
	}
	if err := node.Close(); err != nil {
		t.Errorf("Close after shutdown: %v", err)
	}
	if c, err := net.Dial("tcp", node.Addr("sqs")); err == nil {
		c.Close()
		t.Error("the listener still accepts connections after shutdown")
	}
}

func TestNodeLeavesNoGoroutine(t *testing.T) {
	before := []goleak.Option{
		goleak.IgnoreCurrent(),
		// Ignore this fasthttp goroutine. It checks for shutdown only every ten seconds, so it can outlive the node.
		goleak.IgnoreAnyFunction("github.com/valyala/fasthttp.(*workerPool).Start.func2"),
	}
	node, err := broker.Run(t.Context(), broker.WithLogger(slog.New(slog.DiscardHandler)))
	if err != nil {
		t.Fatal(err)
	}
	if err := node.Close(); err != nil {
		t.Fatal(err)
	}
	goleak.VerifyNone(t, before...)
}

func TestDataSurvivesRestart(t *testing.T) {
	dir := t.TempDir()
	first := run(t, broker.Data(dir))
	client := first.Client()
	if _, _, err := client.Declare(t.Context(), "q", settings.DefaultQueueConfig(settings.KindStandard)); err != nil {
		t.Fatal(err)
	}
	if _, err := client.Publish(t.Context(), "q", []core.Message{{Body: []byte("a")}}, nil); err != nil {
		t.Fatal(err)
	}
	if err := first.Close(); err != nil {
		t.Fatal(err)
	}
	second := run(t, broker.Data(dir))
	got, err := second.Client().Receive(t.Context(), "q", core.ReceiveOptions{Max: 1}, nil)
	if err != nil || len(got) != 1 || string(got[0].Body) != "a" {
		t.Errorf("received %v, %v; want the message that was sent before the restart", got, err)
	}
}

func TestTwoNodesDoNotShareADirectory(t *testing.T) {
	dir := t.TempDir()
	run(t, broker.Data(dir))
	if node, err := broker.Run(t.Context(), broker.Data(dir), broker.WithLogger(slog.New(slog.DiscardHandler))); err == nil {
		node.Close()
		t.Error("a second node opened the directory of the first")
	}
}

func TestFailedStartReleasesResources(t *testing.T) {
	taken, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer taken.Close()
	dir := t.TempDir()
	options := []broker.Option{
		broker.Data(dir),
		broker.WithLogger(slog.New(slog.DiscardHandler)),
		broker.Edit(func(c *configs.Config) { c.Admin.Listen = taken.Addr().String() }),
	}
	if node, err := broker.Run(t.Context(), options...); err == nil {
		node.Close()
		t.Fatal("Run succeeded although its port was already in use")
	}
	run(t, broker.Data(dir)) // the failed Run must have released the directory lock
}

func TestRunChecksItsSettings(t *testing.T) {
	for name, option := range map[string]broker.Option{
		"unknown frontend":      broker.WithFrontends("sqz"),
		"open listener":         broker.Edit(func(c *configs.Config) { c.Listen = "0.0.0.0" }),
		"account":               broker.Set("sqs.account", "1"),
		"unknown key":           broker.Set("sqs.acount", "1"),
		"unknown settings type": broker.Configure(func(*time.Time) {}),
	} {
		t.Run(name, func(t *testing.T) { _ = startError(t, option) })
	}
}

func TestPerQueueMetricsCanBeDisabled(t *testing.T) {
	node := run(t, broker.Edit(func(c *configs.Config) { c.Admin.MetricQueues = 0 }))
	if _, _, err := node.Client().Declare(t.Context(), "q", settings.DefaultQueueConfig(settings.KindStandard)); err != nil {
		t.Fatal(err)
	}
	if _, body := get(t, "http://"+node.Addr("admin")+"/metrics"); strings.Contains(body, `queue="q"`) {
		t.Error("per-queue metrics are exported although they are disabled")
	}
}

func TestLongPollEndsEmptyWhenTheNodeStops(t *testing.T) {
	node := run(t)
	client := sqsClient(node)
	queue, err := client.CreateQueue(t.Context(), &sqs.CreateQueueInput{QueueName: aws.String("q")})
	if err != nil {
		t.Fatal(err)
	}
	response := make(chan error, 1)
	go func() {
		out, err := client.ReceiveMessage(context.Background(), &sqs.ReceiveMessageInput{QueueUrl: queue.QueueUrl, WaitTimeSeconds: 20})
		if err == nil && len(out.Messages) > 0 {
			err = errors.New("unexpected message")
		}
		response <- err
	}()
	for waiting := 0; waiting == 0; {
		st, err := node.Client().Stats(t.Context(), "q")
		if err != nil {
			t.Fatal(err)
		}
		waiting = st.Waiters
	}
	if err := node.Close(); err != nil {
		t.Fatal(err)
	}
	if err := <-response; err != nil {
		t.Errorf("long poll: %v, want an empty response", err)
	}
}

// sqsClient returns an SQS client with placeholder credentials. It works only if the node has no access keys.
func sqsClient(node *broker.Node) *sqs.Client { return signingClient(node, "us-east-1", "x", "x", "") }

// signingClient returns a client with the given access key.
func signingClient(node *broker.Node, region, id, secret, token string) *sqs.Client {
	return sqs.New(sqs.Options{
		BaseEndpoint:     aws.String("http://" + node.Addr("sqs")),
		Region:           region,
		Credentials:      credentials.NewStaticCredentialsProvider(id, secret, token),
		RetryMaxAttempts: 1,
	})
}

func TestStandardPluginMetrics(t *testing.T) {
	node := run(t, broker.WithBuild("v1.2.3", "abc"))
	if _, err := sqsClient(node).GetQueueUrl(t.Context(), &sqs.GetQueueUrlInput{QueueName: aws.String("none")}); err == nil {
		t.Fatal("GetQueueUrl succeeded for a missing queue")
	}
	if _, err := sqsClient(node).ListQueues(t.Context(), &sqs.ListQueuesInput{}); err != nil {
		t.Fatal(err)
	}
	_, body := get(t, "http://"+node.Addr("admin")+"/metrics")
	for _, want := range []string{
		`broker_sqs_request_seconds_count{action="ListQueues",code=""} 1`,
		`broker_sqs_request_seconds_count{action="GetQueueUrl",code="`,
		`broker_build_info{go="go1`,
		`version="v1.2.3"`,
		`broker_client_connections{protocol="stomp"} 0`,
		`broker_client_messages_received_total{protocol="stomp"} 0`,
		`broker_client_connections{protocol="mqtt"} 0`,
		`broker_client_messages_received_total{protocol="mqtt"} 0`,
	} {
		if !strings.Contains(body, want) {
			t.Errorf("metrics lack %s", want)
		}
	}
}

// After a failed fsync, it is unknown which data reached the disk. The node must stop without acknowledging any more
// writes.
func TestAFailedFsyncStopsTheNode(t *testing.T) {
	var failing atomic.Bool
	fs := errorfs.Wrap(vfs.NewCrashableMem(), errorfs.InjectorFunc(func(op errorfs.Op) error {
		if failing.Load() && (op.Kind == errorfs.OpFileSync || op.Kind == errorfs.OpFileSyncData) {
			return errorfs.ErrInjected
		}
		return nil
	}))
	node, err := broker.Run(t.Context(),
		broker.Data("data"),
		internal.WithStorage(func(o *storage.Options) { o.FS = fs }),
		broker.WithLogger(slog.New(slog.DiscardHandler)),
	)
	if err != nil {
		t.Fatal(err)
	}
	client := sqsClient(node)
	queue, err := client.CreateQueue(t.Context(), &sqs.CreateQueueInput{QueueName: aws.String("q")})
	if err != nil {
		t.Fatal(err)
	}
	failing.Store(true)
	_, err = client.SendMessage(t.Context(), &sqs.SendMessageInput{QueueUrl: queue.QueueUrl, MessageBody: aws.String("a")})
	if err == nil {
		t.Error("a send was acknowledged after a failed fsync")
	}
	if err := node.Wait(); !errors.Is(err, core.ErrStopped) || !errors.Is(err, errorfs.ErrInjected) {
		t.Errorf("Wait = %v, want the injected error", err)
	} else {
		t.Log(err)
	}
}

// A node that starts on a full disk rejects new messages but still delivers the stored ones.
func TestAFullDiskRefusesProducersOnly(t *testing.T) {
	dir := t.TempDir()
	first := run(t, broker.Data(dir))
	client := first.Client()
	if _, _, err := client.Declare(t.Context(), "q", settings.DefaultQueueConfig(settings.KindStandard)); err != nil {
		t.Fatal(err)
	}
	if _, err := client.Publish(t.Context(), "q", []core.Message{{Body: []byte("a")}}, nil); err != nil {
		t.Fatal(err)
	}
	if err := first.Close(); err != nil {
		t.Fatal(err)
	}

	full := internal.WithStorage(func(o *storage.Options) { o.MinFreeBytes, o.MinFreeFraction = 1<<62, 0.999999 })
	node := run(t, broker.Data(dir), full)
	for logged := false; !logged; { // poll until the background check notices the full disk
		status, body := get(t, "http://"+node.Addr("admin")+"/readyz?verbose")
		if status != 200 {
			t.Fatalf("/readyz = %d %s, want 200", status, body)
		}
		logged = strings.Contains(body, "[+] disk: producers are refused")
	}
	client = node.Client()
	_, err := client.Publish(t.Context(), "q", []core.Message{{Body: []byte("b")}}, nil)
	if !errors.Is(err, core.ErrDiskFull) {
		t.Errorf("sending on a full disk returned %v, want %v", err, core.ErrDiskFull)
	}
	got, err := client.Receive(t.Context(), "q", core.ReceiveOptions{Max: 2}, nil)
	if err != nil || len(got) != 1 {
		t.Errorf("Receive: %d messages, %v; want the stored message", len(got), err)
	}
}

func TestFullLogRefusesProducers(t *testing.T) {
	node := run(t)
	client := node.Client()
	if _, _, err := client.Declare(t.Context(), "q", settings.DefaultQueueConfig(settings.KindStandard)); err != nil {
		t.Fatal(err)
	}
	for _, want := range []error{nil, fmt.Errorf("log is full: %w", core.ErrDiskFull), nil} {
		(*internal.Node)(node).SetLogFull(want)
		if _, err := client.Publish(t.Context(), "q", []core.Message{{Body: []byte("a")}}, nil); !errors.Is(err, want) {
			t.Errorf("sending returned %v, want %v", err, want)
		}
		if _, err := client.Receive(t.Context(), "q", core.ReceiveOptions{Max: 1}, nil); err != nil {
			t.Errorf("Receive failed: %v", err)
		}
	}
}

func BenchmarkStart(b *testing.B) {
	for b.Loop() {
		node, err := broker.Run(b.Context(), broker.WithLogger(slog.New(slog.DiscardHandler)))
		if err != nil {
			b.Fatal(err)
		}
		b.StopTimer()
		if err := node.Close(); err != nil {
			b.Fatal(err)
		}
		b.StartTimer()
	}
}

// Development mode has these defaults, which explicit settings override:
//   - No SQS request creates a queue on first use, so an application can still call CreateQueue with its own attributes.
//   - A deleted queue's name can be reused immediately.
func TestDevModeDefaults(t *testing.T) {
	node := run(t, broker.Edit(func(c *configs.Config) { c.Dev = true }))
	client, name := sqsClient(node), new("orders")
	url := new("http://" + node.Addr("sqs") + "/000000000000/orders")
	for range 2 {
		var missing *types.QueueDoesNotExist
		if _, err := client.GetQueueUrl(t.Context(), &sqs.GetQueueUrlInput{QueueName: name}); !errors.As(err, &missing) {
			t.Fatalf("GetQueueUrl for a missing queue: %v, want QueueDoesNotExist", err)
		}
		if _, err := client.CreateQueue(t.Context(), &sqs.CreateQueueInput{QueueName: name, Attributes: map[string]string{"VisibilityTimeout": "5"}}); err != nil {
			t.Fatal(err)
		}
		if _, err := client.DeleteQueue(t.Context(), &sqs.DeleteQueueInput{QueueUrl: url}); err != nil {
			t.Fatal(err)
		}
	}
	if _, err := client.SendMessage(t.Context(), &sqs.SendMessageInput{QueueUrl: url, MessageBody: new("x")}); !errors.As(err, new(*types.QueueDoesNotExist)) {
		t.Errorf("send to a missing queue: %v, want QueueDoesNotExist", err)
	}
	if _, err := client.ReceiveMessage(t.Context(), &sqs.ReceiveMessageInput{QueueUrl: url}); !errors.As(err, new(*types.QueueDoesNotExist)) {
		t.Errorf("receive from a missing queue: %v, want QueueDoesNotExist", err)
	}

	node = run(t, broker.Set("dev", "true"), broker.Set("sqs.auto_create", "messages"))
	url = new("http://" + node.Addr("sqs") + "/000000000000/orders")
	if _, err := sqsClient(node).SendMessage(t.Context(), &sqs.SendMessageInput{QueueUrl: url, MessageBody: new("x")}); err != nil {
		t.Errorf("send to a missing queue with sqs.auto_create: %v", err)
	}
}

// Turning off the web console does not turn off the admin API.
func TestTheConsoleCanBeTurnedOff(t *testing.T) {
	for _, on := range []bool{true, false} {
		node := run(t, broker.Edit(func(c *configs.Config) { c.Admin.Console = on }))
		base := "http://" + node.Addr("admin")
		if status, _ := get(t, base+"/console/"); (status == http.StatusOK) != on {
			t.Errorf("with admin.console = %v, GET /console/ returned unexpected status %d", on, status)
		}
		if status, body := get(t, base+"/api/v1/node"); status != http.StatusOK || !strings.Contains(body, node.Addr("sqs")) {
			t.Errorf("/api/v1/node = %d %s, want the address %s", status, body, node.Addr("sqs"))
		}
	}
}
