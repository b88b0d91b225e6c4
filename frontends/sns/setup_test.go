package sns

import (
	"cmp"
	"context"
	"crypto/rand"
	"crypto/rsa"
	"crypto/sha256"
	"crypto/x509"
	"encoding/json"
	"encoding/xml"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net/http"
	"net/url"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/aws/aws-sdk-go-v2/aws"
	v4 "github.com/aws/aws-sdk-go-v2/aws/signer/v4"
	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/core/access"
	"github.com/leasemq/broker/core/budget"
	"github.com/leasemq/broker/core/quota"
	"github.com/leasemq/broker/core/settings"
	"github.com/leasemq/broker/core/usertest"
	"github.com/leasemq/broker/frontends/frontendtest"
	"github.com/leasemq/broker/frontends/internal/awswire"
	"github.com/leasemq/broker/frontends/sqs"
	"github.com/leasemq/broker/internal/declared"
	"github.com/leasemq/broker/plugins"
	"github.com/leasemq/broker/plugins/plugintest"
	"github.com/leasemq/broker/storage"
)

const (
	topicARN = "arn:aws:sns:us-east-1:000000000000:"
	queueARN = "arn:aws:sqs:us-east-1:000000000000:"
	secret   = "secret" // of every user
)

// sharedKey saves most tests the time to generate a signing key.
var sharedKey = sync.OnceValue(func() keyPair {
	key, _ := rsa.GenerateKey(rand.Reader, 1024)
	return keyPair{Key: x509.MarshalPKCS1PrivateKey(key)}
})

// broker runs the SNS plugin and the SQS listener on a store that survives a restart. Set the first group of fields before
// start.
type broker struct {
	config      Config
	fixedRegion string // sqs.region
	validation  string // sqs.validation
	region      string // in which requests are signed; defaults to us-east-1
	dev         bool
	disabled    bool
	ownKey      bool              // the plugin generates its signing key
	users       []string          // if set, requests are signed, by default as the first user
	endpoints   http.RoundTripper // replaces the network. There is no listener then, so that fake time works.
	hooks       []core.Interceptor
	space       func() (used, free int64)
	commitBytes int64        // core.Options.CommitBytes
	storedBytes int64        // core.Options.BindingBytes
	memory      *budget.Pool // replaces the very large pool of the test host

	t      testing.TB
	fs     vfs.FS
	acl    atomic.Pointer[access.Policy]
	quotas atomic.Pointer[quota.Policy]
	plugin *Plugin
	admin  *http.ServeMux
	engine *core.Engine
	client *core.Client
	url    string
	stop   func()

	declared declared.Memory
	commits  heldCommitter
}

func (b *broker) ok(err error) {
	b.t.Helper()
	if err != nil {
		b.t.Fatal(err)
	}
}

// start starts or restarts the broker.
func (b *broker) start(t testing.TB) *broker {
	t.Helper()
	b.t = t
	if b.stop != nil {
		b.stop()
	} else {
		b.fs = vfs.NewMem()
	}
	host, front := plugintest.NewHost(), sqs.New()
	b.plugin, b.admin, b.url, b.config.Enabled = New(), http.NewServeMux(), "http://broker.test", true
	b.plugin.config, host.Dev, host.Admin = b.config, b.dev, b.admin.Handle
	host.Memory = cmp.Or(b.memory, host.Memory)
	front.Config().(*sqs.Config).Region = b.fixedRegion
	front.Config().(*sqs.Config).Validation = b.validation
	for _, user := range b.users {
		c := front.Config().(*sqs.Config)
		c.AccessKeys = append(c.AccessKeys, sqs.AccessKey{ID: user, Secret: secret})
	}
	b.ok(errors.Join(b.config.Validate(), front.Init(host), plugintest.LoadCredentials(front)))
	log := slog.New(slog.DiscardHandler)
	db, boot, err := storage.Open(storage.Options{Dir: "data", FS: b.fs, Logger: log, Profile: storage.Profile{MemTableBytes: 1 << 20, CacheBytes: 4 << 20}})
	b.ok(err)
	b.commits.Committer = db
	o := core.Options{
		Store: db, Committer: &b.commits, Boot: boot, Logger: log,
		Users: &usertest.Users{Access: b.acl.Load, Limits: b.quotas.Load}, Interceptors: b.hooks,
	}
	o.CommitBytes, o.Space = b.commitBytes, b.space
	o.BindingBytes = b.storedBytes
	if !b.disabled {
		b.ok(b.plugin.Init(host))
		frontendtest.WithPlugins(b.plugin)(&o)
	}
	engine, err := core.Open(o)
	b.ok(err)
	b.engine, b.client = engine, engine.Client(core.Principal{Broker: true, OwnedPrefixes: []string{prefix}})
	if tx := b.client.Begin(); !b.ownKey {
		b.ok(put(tx, keyRecord, sharedKey()))
		_, err = tx.Commit(t.Context())
		b.ok(err)
	}
	stopListener := func() {}
	if b.endpoints != nil {
		b.plugin.client.Load().Transport = b.endpoints
	} else {
		var addresses map[string]string
		addresses, stopListener = frontendtest.Serve(t, front, engine)
		b.url = "http://" + addresses["sqs"]
	}
	ctx, cancel := context.WithCancel(context.Background())
	var running sync.WaitGroup
	if p := b.plugin; !b.disabled {
		b.applyDeclared()
		running.Go(func() { _ = p.Run(ctx, plugins.BrokerFor(p, engine)) })
	}
	b.stop = sync.OnceFunc(func() {
		http.DefaultClient.CloseIdleConnections()
		stopListener()
		cancel()
		running.Wait()
		b.ok(errors.Join(engine.Close(), db.Close()))
	})
	t.Cleanup(b.stop)
	return b
}

func (b *broker) setACL(text string) {
	p, err := access.Parse(strings.NewReader(text))
	b.ok(err)
	b.acl.Store(p)
	b.engine.Reauthorize()
}

func (b *broker) reload() {
	b.t.Helper()
	c := b.config
	b.ok(errors.Join(c.Validate(), b.plugin.Reload(&c)))
	b.applyDeclared()
}

func (b *broker) eventually(what string, condition func() bool) {
	b.t.Helper()
	for deadline := time.Now().Add(20 * time.Second); !condition(); time.Sleep(time.Millisecond) {
		if time.Now().After(deadline) {
			b.t.Fatalf("timed out waiting for %s", what)
		}
	}
}

// response is the response to a Query request.
type response struct {
	status int
	body   string
}

// all returns the text of every element with the given name.
func (r response) all(name string) (texts []string) {
	for d := xml.NewDecoder(strings.NewReader(r.body)); ; {
		token, err := d.Token()
		if err != nil {
			return texts
		}
		if start, ok := token.(xml.StartElement); ok && start.Name.Local == name {
			var text string
			_ = d.DecodeElement(&text, &start)
			texts = append(texts, text)
		}
	}
}

func (r response) get(name string) string { return strings.Join(r.all(name), " ") }

func (r response) attribute(name string) string {
	if i := slices.Index(r.all("key"), name); i >= 0 {
		return r.all("value")[i]
	}
	return ""
}

// form encodes an action and its parameters, which have the form NAME=VALUE. A name that starts with "@" stands for an
// entry of Attributes.
func form(action string, parameters ...string) string {
	v := url.Values{"Action": {action}, "Version": {"2010-03-31"}}
	for i, p := range parameters {
		name, value, _ := strings.Cut(p, "=")
		if key, ok := strings.CutPrefix(name, "@"); ok {
			v.Set(fmt.Sprintf("Attributes.entry.%d.key", i+1), key)
			name = fmt.Sprintf("Attributes.entry.%d.value", i+1)
		}
		v.Set(name, value)
	}
	return v.Encode()
}

func (b *broker) do(req *http.Request) response {
	b.t.Helper()
	res, err := http.DefaultClient.Do(req)
	b.ok(err)
	defer res.Body.Close()
	body, err := io.ReadAll(res.Body)
	b.ok(err)
	return response{res.StatusCode, string(body)}
}

// direct passes a request to the plugin as the listener does.
func (b *broker) direct(user string, in awswire.Request) response {
	b.t.Helper()
	in.URLBase = []byte(b.url)
	fields, err := b.engine.Client(core.Principal{Name: user}).Call(b.t.Context(), pluginName, in.Fields())
	b.ok(err)
	out, err := awswire.ParseResponse(fields)
	b.ok(err)
	return response{out.Status, string(out.Body)}
}

// post sends a form. If there is a user, it signs the request for a service.
func (b *broker) post(user, service, body string) response {
	b.t.Helper()
	if b.endpoints != nil {
		return b.direct(user, awswire.Request{Body: []byte(body), Signed: true, Region: b.region})
	}
	req, err := http.NewRequest(http.MethodPost, b.url, strings.NewReader(body))
	b.ok(err)
	req.Header.Set("Content-Type", "application/x-www-form-urlencoded")
	if user != "" {
		key, hash := aws.Credentials{AccessKeyID: user, SecretAccessKey: secret}, fmt.Sprintf("%x", sha256.Sum256([]byte(body)))
		b.ok(v4.NewSigner().SignHTTP(b.t.Context(), key, req, hash, service, cmp.Or(b.region, "us-east-1"), time.Now()))
	}
	return b.do(req)
}

// visit follows a URL from a message, without a signature.
func (b *broker) visit(address string) response {
	b.t.Helper()
	req, err := http.NewRequest(http.MethodGet, address, nil)
	b.ok(err)
	if b.endpoints != nil {
		return b.direct("", awswire.Request{Query: []byte(req.URL.RawQuery), Public: true})
	}
	return b.do(req)
}

func (b *broker) as(user, action string, parameters ...string) response {
	b.t.Helper()
	return b.post(user, "sns", form(action, parameters...))
}

func (b *broker) try(action string, parameters ...string) response {
	b.t.Helper()
	return b.as(cmp.Or(b.users...), action, parameters...)
}

// expect checks the status and the error code of a response, such as "404 NotFound".
func (b *broker) expect(r response, want string) response {
	b.t.Helper()
	if got := strings.TrimSpace(fmt.Sprint(r.status, " ", r.get("Code"))); got != want {
		b.t.Fatalf("got %s, want %s: %.600s", got, want, r.body)
	}
	return r
}

func (b *broker) call(action string, parameters ...string) response {
	b.t.Helper()
	return b.expect(b.try(action, parameters...), "200")
}

func (b *broker) equal(what string, got, want any) {
	b.t.Helper()
	if fmt.Sprint(got) != fmt.Sprint(want) {
		b.t.Errorf("%s: got %.600s, want %.600s", what, fmt.Sprint(got), fmt.Sprint(want))
	}
}

// topic creates a topic, and returns the parameter that names it.
func (b *broker) topic(name string, parameters ...string) string {
	b.t.Helper()
	return "TopicArn=" + b.call("CreateTopic", append(parameters, "Name="+name, fmt.Sprint("@FifoTopic=", isFIFO(name)))...).get("TopicArn")
}

func (b *broker) queues(names ...string) {
	b.t.Helper()
	for _, name := range names {
		kind := settings.KindStandard
		if isFIFO(name) {
			kind = settings.KindFIFO
		}
		_, _, err := b.client.Declare(b.t.Context(), name, settings.DefaultQueueConfig(kind))
		b.ok(err)
	}
}

// subscribe creates a queue and subscribes it. It returns the parameter that names the subscription.
func (b *broker) subscribe(topic, queue string, parameters ...string) string {
	b.t.Helper()
	b.queues(queue)
	return "SubscriptionArn=" + b.call("Subscribe", append(parameters, topic, "Protocol=sqs", "Endpoint="+queueARN+queue)...).get("SubscriptionArn")
}

// drain removes all messages from a queue.
func (b *broker) drain(queue string) (all []core.Delivery) {
	b.t.Helper()
	for {
		got, err := b.client.Receive(b.t.Context(), queue, core.ReceiveOptions{Max: 10, Visibility: time.Hour}, nil)
		b.ok(err)
		if len(got) == 0 {
			return all
		}
		for _, d := range got {
			_, err = b.client.Settle(b.t.Context(), queue, []core.Settlement{{Receipt: d.Receipt}}, nil)
			b.ok(err)
		}
		all = append(all, got...)
	}
}

func (b *broker) holds(queue string, want ...string) {
	b.t.Helper()
	var got []string
	for _, d := range b.drain(queue) {
		got = append(got, string(d.Body))
	}
	b.equal("messages in "+queue, got, want)
}

// envelope is a message to a subscriber.
type envelope struct {
	Type, MessageID, TopicArn, Subject, Message, Timestamp, SequenceNumber, Token string
	SignatureVersion, Signature, SigningCertURL, SubscribeURL, UnsubscribeURL     string
	MessageAttributes                                                             map[string]struct{ Type, Value string }
}

// envelope returns the only message in a queue.
func (b *broker) envelope(queue string) (e envelope) {
	b.t.Helper()
	got := b.drain(queue)
	if len(got) != 1 {
		b.t.Fatalf("queue %s has %d messages, want 1", queue, len(got))
	}
	b.ok(json.Unmarshal(got[0].Body, &e))
	return e
}

const (
	raw        = "@RawMessageDelivery=true"
	badRequest = "400 InvalidParameter"
	forbidden  = "403 AuthorizationError"
	notFound   = "404 NotFound"
)

func redrive(queue string) string {
	return `@RedrivePolicy={"deadLetterTargetArn":"` + queueARN + queue + `"}`
}

func attribute(n int, name, dataType, value string) []string {
	entry, field := fmt.Sprintf("MessageAttributes.entry.%d.", n), "Value.StringValue="
	if dataType == "Binary" {
		field = "Value.BinaryValue="
	}
	return []string{entry + "Name=" + name, entry + "Value.DataType=" + dataType, entry + field + value}
}

// batch returns the entries of PublishBatch. Each message is also its entry's ID.
func batch(topic string, messages ...string) []string {
	parameters := []string{topic}
	for i, m := range messages {
		entry := fmt.Sprintf("PublishBatchRequestEntries.member.%d.", i+1)
		parameters = append(parameters, entry+"Id="+m, entry+"Message="+m)
	}
	return parameters
}
