package node_test

import (
	"context"
	"crypto/sha256"
	"encoding/json/jsontext"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net/http"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/aws/aws-sdk-go-v2/aws"
	v4 "github.com/aws/aws-sdk-go-v2/aws/signer/v4"
	"github.com/aws/aws-sdk-go-v2/service/sqs"

	"github.com/leasemq/broker"
	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/core/settings"
	"github.com/leasemq/broker/internal/definitions"
	internal "github.com/leasemq/broker/node"
	"github.com/leasemq/broker/plugins/passwd"
)

// applyOps changes definitions and returns the warnings.
func applyOps(t testing.TB, n *broker.Node, ops ...definitions.Op) string {
	t.Helper()
	warnings, err := (*internal.Node)(n).CheckAndDefine(ops...)
	if err != nil {
		t.Fatal(err)
	}
	return strings.Join(warnings, "\n")
}

func userOp(t *testing.T, name, password string) definitions.Op {
	_, hash, err := passwd.New().HashPassword(password)
	noError(t, err)
	return definitions.Put(definitions.KindUser, name, definitions.User{Hash: hash})
}

func keyOp(id, secret string) definitions.Op {
	return definitions.Put(definitions.KindAccessKey, id, definitions.AccessKey{Secret: secret})
}

func rulesOp(name string, rules ...string) definitions.Op {
	return definitions.Put(definitions.KindPermission, name, definitions.Permission{Rules: rules})
}

func policyOp(name, match string, order int, settings string) definitions.Op {
	return definitions.Put(definitions.KindPolicy, name, definitions.Policy{Match: match, Order: order, Settings: jsontext.Value(settings)})
}

func disableOp(name string) definitions.Op {
	return definitions.Put(definitions.KindDisabled, name, definitions.Disabled{})
}

func TestFirstCredentialsTurnOnAuthenticationPermanently(t *testing.T) {
	dir := t.TempDir()
	n := run(t, broker.Data(dir))
	unchecked := stompAs(t, n, "anyone", "")
	applyOps(t, n, userOp(t, "ann", "p"), definitions.Put(definitions.KindAccessKey, "x", definitions.AccessKey{Secret: "x"}))
	unchecked.awaitClose()
	ann := stompAs(t, n, "ann", "")
	_, err := sqsClient(n).ListQueues(t.Context(), &sqs.ListQueuesInput{})
	noError(t, err)

	applyOps(t, n, definitions.Remove(definitions.KindUser, "ann"), definitions.Remove(definitions.KindAccessKey, "x"))
	ann.awaitClose()
	for restarts := range 2 {
		if restarts > 0 {
			noError(t, n.Close())
			n = run(t, broker.Data(dir))
		}
		_, err = sqsClient(n).ListQueues(t.Context(), &sqs.ListQueuesInput{})
		if login(t, n.Addr("stomp"), "ann", "p") == "" || login(t, n.Addr("stomp"), "", "") == "" || errorCode(err) != "InvalidClientTokenId" {
			t.Errorf("after %d restarts, a client is admitted (SQS error: %v)", restarts, err)
		}
	}
}

func TestOldPasswordIsDisconnectedBeforePermissionsChange(t *testing.T) {
	var n *broker.Node
	var checked atomic.Bool
	create := func() error {
		_, _, err := (*internal.Node)(n).ClientFor("ann").Declare(t.Context(), "secret", settings.DefaultQueueConfig(settings.KindStandard))
		return err
	}
	onClose := func(_ []string, a slog.Attr) slog.Attr {
		if a.Value.String() == "connection closed" && !checked.Swap(true) && create() == nil {
			t.Error("the new permissions applied while the old password was connected")
		}
		return a
	}
	n = run(t, broker.WithLogger(slog.New(slog.NewTextHandler(io.Discard, &slog.HandlerOptions{ReplaceAttr: onClose}))))
	applyOps(t, n, userOp(t, "ann", "p"), rulesOp("user:ann", "queue read public"))
	old := stompAs(t, n, "ann", "")
	applyOps(t, n, userOp(t, "ann", "new"), rulesOp("user:ann", "queue all secret"))
	old.awaitClose()
	noError(t, create())
	if !checked.Load() {
		t.Error("closing the connection was not logged")
	}
}

func TestOldSecretOfAnUnconnectedUserDoesNotGetNewPermissions(t *testing.T) {
	var n *broker.Node
	var checked atomic.Bool
	create := func(secret string) error {
		_, err := signingClient(n, "us-east-1", "ci", secret, "").CreateQueue(t.Context(), &sqs.CreateQueueInput{QueueName: new("secret")})
		return err
	}
	// The first user ends the connections of unchecked names, at a point in the edit when the permissions have changed.
	onClose := func(_ []string, a slog.Attr) slog.Attr {
		if a.Value.String() == "connection closed" && !checked.Swap(true) && create("old") == nil {
			t.Error("the old secret got the new permissions")
		}
		return a
	}
	n = run(t, broker.WithLogger(slog.New(slog.NewTextHandler(io.Discard, &slog.HandlerOptions{ReplaceAttr: onClose}))),
		broker.Set("listeners", "{stomp: {allow_anonymous: true, identity: name}}"))
	applyOps(t, n, keyOp("ci", "old"), rulesOp("user:ci", "queue read public"))
	anonymous := stompAs(t, n, "anyone", "")
	applyOps(t, n, keyOp("ci", "new"), rulesOp("user:ci", "queue all secret"), userOp(t, "ann", "p"))
	anonymous.awaitClose()
	noError(t, create("new"))
	if !checked.Load() {
		t.Error("closing the connection was not logged")
	}
}

// sqsAs makes a signed request and keeps its connection open, which the SDK does not always do.
func sqsAs(t *testing.T, n *broker.Node, id, secret, query string) {
	t.Helper()
	req, err := http.NewRequest(http.MethodGet, "http://"+n.Addr("sqs")+"/?"+query, nil)
	noError(t, err)
	key := aws.Credentials{AccessKeyID: id, SecretAccessKey: secret}
	bodyHash := fmt.Sprintf("%x", sha256.Sum256(nil))
	noError(t, v4.NewSigner().SignHTTP(t.Context(), key, req, bodyHash, "sqs", "us-east-1", time.Now()))
	c := dialWire(t, n.Addr("sqs"))
	noError(t, req.Write(c))
	c.exchange("", "200 OK")
}

func TestNewSecretDoesNotGetOldPermissions(t *testing.T) {
	var n *broker.Node
	var closed atomic.Int32
	create := func(secret, queue string) error {
		_, err := signingClient(n, "us-east-1", "ci", secret, "").CreateQueue(t.Context(), &sqs.CreateQueueInput{QueueName: &queue})
		return err
	}
	// The connections of the old secrets are closed before the permissions change.
	onClose := func(_ []string, a slog.Attr) slog.Attr {
		if a.Value.String() != "connection closed" || closed.Add(1) > 2 {
			return a
		}
		if create("new", "secret") == nil {
			t.Error("the new access key got the old permissions")
		}
		if status, _ := get(t, "http://ann:new@"+n.Addr("admin")+"/api/v1/users"); status == http.StatusOK {
			t.Error("the new password got the old role")
		}
		if results, err := n.Client().PublishTopic(t.Context(), core.TopicPublish{Topic: "t", Messages: []core.Message{{}}}, nil); err != nil ||
			results[0].Matched != 1 {
			t.Errorf("publish = %+v, %v; want a copy for the durable subscription", results, err)
		}
		return a
	}
	roleOp := func(role string) definitions.Op {
		return definitions.Put(definitions.KindRole, "ann", definitions.Role{Role: role})
	}
	n = run(t, broker.WithLogger(slog.New(slog.NewTextHandler(io.Discard, &slog.HandlerOptions{ReplaceAttr: onClose}))))
	applyOps(t, n, keyOp("ci", "old"), rulesOp("user:ci", "queue all secret"),
		userOp(t, "ann", "p"), rulesOp("user:ann", "topic read #"), roleOp("admin"),
		userOp(t, "root", "p"), definitions.Put(definitions.KindRole, "root", definitions.Role{Role: "admin"}))
	old := stompAs(t, n, "ann", "c").exchange(durableSubscribe, "RECEIPT")
	sqsAs(t, n, "ci", "old", "Action=CreateQueue&QueueName=secret")
	applyOps(t, n, keyOp("ci", "new"), rulesOp("user:ci", "queue all public"), userOp(t, "ann", "new"), roleOp("monitor"))
	old.awaitClose()
	noError(t, create("new", "public"))
	if got := login(t, n.Addr("stomp"), "ann", "new"); got != "" || closed.Load() < 2 {
		t.Errorf("login returned %q after %d closed connections, want success after 2", got, closed.Load())
	}
}

func TestFirstAccessKeyEndsAnAnonymousUpload(t *testing.T) {
	n := run(t)
	const body = "Action=CreateQueue&QueueName=q&Padding="
	padding := strings.Repeat("x", 1<<20)
	upload := dialWire(t, n.Addr("sqs"))
	upload.exchange(fmt.Sprintf("POST / HTTP/1.1\r\nHost: localhost\r\nContent-Length: %d\r\n\r\n%s", len(body+padding)+1, body+padding), "")
	awaitAdmin(t, n, "/api/v1/connections", 200, `"sqs"`)
	applyOps(t, n, keyOp("ci", "secret"))
	response, err := http.ReadResponse(upload.exchange("x", "").reader, nil)
	noError(t, err)
	defer response.Body.Close()
	if response.StatusCode != http.StatusForbidden {
		t.Errorf("status = %d, want 403", response.StatusCode)
	}
}

func TestDisablingKeepsStoredSubscriptions(t *testing.T) {
	n, _ := runWithUsers(t)
	publish := func(body string, wantCopies int) {
		t.Helper()
		results, err := n.Client().PublishTopic(t.Context(), core.TopicPublish{Topic: "t", Messages: []core.Message{{Body: []byte(body)}}}, nil)
		if err != nil || results[0].Matched != wantCopies {
			t.Fatalf("publish %q = %+v, %v; want %d copies", body, results, err, wantCopies)
		}
	}
	durable := stompAs(t, n, "ann", "c").exchange(durableSubscribe, "RECEIPT")
	device := mqttAs(t, n, "ann", "dev", "\x00").exchange(mqttSubscribeQoS1, mqttGrantedQoS1)
	bob := stompAs(t, n, "bob", "")
	publish("before", 2)

	applyOps(t, n, disableOp("ann"))
	durable.awaitClose()
	device.awaitClose()
	bob.exchange("SEND\ndestination:/queue/orders\nreceipt:r\n\n\x00", "RECEIPT").Close()
	noError(t, n.Reload(n.Config()))
	if got := login(t, n.Addr("stomp"), "ann", "p"); !strings.Contains(got, "Access refused") {
		t.Errorf("login of a disabled user returned %q", got)
	}
	publish("meanwhile", 0)

	applyOps(t, n, definitions.Remove(definitions.KindDisabled, "ann"))
	publish("after", 2)
	stompAs(t, n, "ann", "c").exchange(durableSubscribe, "before").Close()
	dialWire(t, n.Addr("mqtt")).exchange("\x10\x17\x00\x04MQTT\x04\xc0\x00\x00\x00\x03dev\x00\x03ann\x00\x01p", "before").Close()
}

func TestDisablingAKeyEndsItsLongPoll(t *testing.T) {
	n := run(t, broker.Configure(withKeys))
	client := signingClient(n, "us-east-1", "billing", "b-secret", "")
	q, err := client.CreateQueue(t.Context(), &sqs.CreateQueueInput{QueueName: new("q")})
	noError(t, err)
	polled := make(chan error, 1)
	go func() {
		_, err := client.ReceiveMessage(t.Context(), &sqs.ReceiveMessageInput{QueueUrl: q.QueueUrl, WaitTimeSeconds: 20})
		polled <- err
	}()
	awaitAdmin(t, n, "/api/v1/queues/q/consumers", 200, `"queue":"q"`)
	applyOps(t, n, disableOp("billing"))
	wantError(t, <-polled, "InvalidClientTokenId")
	_, err = client.ListQueues(t.Context(), &sqs.ListQueuesInput{})
	wantError(t, err, "InvalidClientTokenId")
	applyOps(t, n, definitions.Remove(definitions.KindDisabled, "billing"))
	_, err = client.ListQueues(t.Context(), &sqs.ListQueuesInput{})
	noError(t, err)
}

func TestAdminAccessFollowsTheDefinitions(t *testing.T) {
	const token = "0123456789abcdef"
	n := run(t, broker.Set("admin.tokens", "[{name: ci, role: admin, secret: "+token+"}]"))
	want := func(credentials string, status int) {
		t.Helper()
		if got, body := get(t, "http://"+credentials+"@"+n.Addr("admin")+"/api/v1/queues"); got != status {
			t.Errorf("request as %s = %d %s, want %d", credentials, got, body, status)
		}
	}
	want("ci:"+token, 200)
	want("ci:guess", 401)
	applyOps(t, n, userOp(t, "ann", "p"), definitions.Put(definitions.KindRole, "group:ops", definitions.Role{Role: "monitor"}))
	want("ann:p", 403)
	applyOps(t, n, definitions.Put(definitions.KindPermission, "group:ops", definitions.Permission{Members: []string{"ann"}}))
	want("ann:p", 200)
	applyOps(t, n, definitions.Remove(definitions.KindRole, "group:ops"))
	want("ann:p", 403)
	applyOps(t, n, disableOp("ann"), disableOp("ci"))
	want("ann:p", 401)
	want("ci:"+token, 200) // a token is not a user
}

func TestOnlyARevocationVisitsConsumers(t *testing.T) {
	n, _ := runWithUsers(t)
	defer stompAs(t, n, "bob", "").Close()
	visited := n.Client().AccessChanged()
	applyOps(t, n, userOp(t, "eve", "p"), rulesOp("user:eve", "queue read orders"),
		definitions.Put(definitions.KindQuota, "eve", definitions.Quota{Connections: new(int64(1))}))
	if n.Client().AccessChanged() != visited {
		t.Error("adding a user made the frontends check all consumers")
	}
	eve := stompAs(t, n, "eve", "").exchange("SUBSCRIBE\nid:1\ndestination:/queue/orders\nreceipt:r\n\n\x00", "RECEIPT")
	if login(t, n.Addr("stomp"), "eve", "p") == "" {
		t.Error("the quota admitted a second connection")
	}
	applyOps(t, n, rulesOp("user:eve", "queue write orders"))
	eve.exchange("", "ERROR").Close()
}

func TestPoliciesFromTheAPIAndAFileCombine(t *testing.T) {
	n := run(t, broker.Set("queues", "{jobs: {}}"), broker.Set("policies", `[{match: ">", delay: 1s}]`))
	applyOps(t, n, policyOp("p", "jobs", 0, `{"delay":"2s"}`))
	wantSetting(t, n, "jobs", "delay", "2s policy jobs")
	applyOps(t, n, policyOp("p", "jobs", 1, `{"delay":"2s"}`))
	wantSetting(t, n, "jobs", "delay", "1s policy >")
	wantError(t, reloadPolicies(t, n, `[{name: a, match: x}, {name: a, match: y}]`), `policies[1].name: another policy is named "a"`)
}

func TestInvalidDefinitionsAreRefused(t *testing.T) {
	n := run(t)
	for want, op := range map[string]definitions.Op{
		"invalid user name":       userOp(t, "a:b", "p"),
		"unsupported hash":        definitions.Put(definitions.KindUser, "ann", definitions.User{Hash: "plain"}),
		"invalid ID":              definitions.Put(definitions.KindAccessKey, "a/b", definitions.AccessKey{Secret: "x"}),
		"invalid role":            definitions.Put(definitions.KindRole, "ann", definitions.Role{Role: "root"}),
		"use a user name":         definitions.Put(definitions.KindRole, "jwt:*", definitions.Role{Role: "admin"}),
		"queues: use a positive":  definitions.Put(definitions.KindQuota, "*", definitions.Quota{Queues: new(int64(-1))}),
		"cannot be nested":        definitions.Put(definitions.KindPermission, "group:g", definitions.Permission{Members: []string{"g"}}),
		"has a line feed":         rulesOp("user:ann", "queue read a\nuser *\nqueue all *"),
		"must start with queue":   rulesOp("user:ann", "user *", "queue all *"),
		"apply to all clients":    rulesOp("user:ann", "pattern all #"),
		"use user:NAME":           rulesOp("user:", "queue all *"),
		`policy "p": match:`:      policyOp("p", "a.>.b", 0, `{}`),
		`policy "empty"`:          policyOp("empty", "", 0, `{}`),
		"unknown queue setting":   policyOp("p", "a", 0, `{"retension":"1s"}`),
		"cannot clear a setting":  policyOp("p", "a", 0, `{"unset":["delay"]}`),
		"set both queue and max_": policyOp("p", "a", 0, `{"dead_letter":{"max_receives":1}}`),
	} {
		_, err := (*internal.Node)(n).CheckAndDefine(disableOp("other"), op)
		wantError(t, err, want)
		if e, ok := errors.AsType[*definitions.OpError](err); !ok || e.Index != 1 || !errors.Is(err, definitions.ErrInvalid) {
			t.Errorf("%v does not blame the second operation", err)
		}
	}
}

func TestUncheckedRemovalDisablesTheNameAndSaysWhy(t *testing.T) {
	n := run(t, broker.Set("queues", "{jobs: {}}"))
	applyOps(t, n, userOp(t, "ann", "password"))
	if effects, disable := (*internal.Node)(n).RemovalEffects(t.Context(), "ann"); disable || len(effects) > 0 {
		t.Errorf("a complete scan returned disable=%v and %q, want neither", disable, effects)
	}
	expired, cancel := context.WithTimeout(t.Context(), 0)
	defer cancel()
	effects, disable := (*internal.Node)(n).RemovalEffects(expired, "ann")
	text := strings.Join(effects, "; ")
	if !disable || !strings.Contains(text, "checked in time") || strings.Contains(text, "deadline") {
		t.Errorf("got disable=%v and %q, want a disabled name and a plain explanation", disable, text)
	}
}
