package node_test

import (
	"bytes"
	"errors"
	"log/slog"
	"net"
	"strings"
	"testing"

	"github.com/aws/aws-sdk-go-v2/aws"
	"github.com/aws/aws-sdk-go-v2/service/sqs"
	"github.com/aws/smithy-go"

	"github.com/leasemq/broker"
	"github.com/leasemq/broker/configs"
	sqsplugin "github.com/leasemq/broker/frontends/sqs"
)

// withKeys gives a node two access keys.
func withKeys(c *sqsplugin.Config) {
	c.AccessKeys = []sqsplugin.AccessKey{{ID: "orders-api", Secret: "a-secret"}, {ID: "billing", Secret: "b-secret"}}
}

// errorCode returns the code of an SQS error. For any other error it returns the error's text, and for nil it returns
// "".
func errorCode(err error) string {
	var api smithy.APIError
	switch {
	case err == nil:
		return ""
	case errors.As(err, &api):
		return api.ErrorCode()
	}
	return err.Error()
}

func TestAccessKeysAreRequired(t *testing.T) {
	var log bytes.Buffer
	logger := slog.New(slog.NewTextHandler(&log, &slog.HandlerOptions{Level: slog.LevelDebug}))
	node, err := broker.Run(t.Context(), broker.Configure(withKeys), broker.WithLogger(logger))
	if err != nil {
		t.Fatal(err)
	}
	for _, c := range []struct{ id, secret, token, want string }{
		{"orders-api", "a-secret", "", ""},
		{"billing", "b-secret", "", ""},
		{"billing", "b-secret", "token", ""},
		{"billing", "a-secret", "", "SignatureDoesNotMatch"},
		{"x", "x", "", "InvalidClientTokenId"},
	} {
		_, err := signingClient(node, "us-east-1", c.id, c.secret, c.token).CreateQueue(t.Context(), &sqs.CreateQueueInput{QueueName: aws.String("q")})
		if got := errorCode(err); got != c.want {
			t.Errorf("access key %s with secret %s: got error %v, want code %q", c.id, c.secret, err, c.want)
		}
	}
	if err := node.Close(); err != nil {
		t.Fatal(err)
	}
	if strings.Contains(log.String(), "-secret") {
		t.Errorf("the log shows a secret:\n%s", log.String())
	}
}

func TestSignatureSettingsApply(t *testing.T) {
	node := run(t, broker.Configure(withKeys), broker.Configure(func(c *sqsplugin.Config) {
		c.SessionTokens, c.SigningRegion = "refuse", "eu-west-3"
	}))
	for _, c := range []struct{ region, token, want string }{
		{"eu-west-3", "", ""},
		{"us-east-1", "", "SignatureDoesNotMatch"},
		{"eu-west-3", "token", "InvalidClientTokenId"},
	} {
		_, err := signingClient(node, c.region, "orders-api", "a-secret", c.token).ListQueues(t.Context(), &sqs.ListQueuesInput{})
		if got := errorCode(err); got != c.want {
			t.Errorf("region %s, session token %q: got error %v, want code %q", c.region, c.token, err, c.want)
		}
	}
}

// With access keys configured, the SQS listener may bind a public address. The admin listener may not, because the keys
// do not protect it.
func TestAccessKeysAllowPublicSQSListener(t *testing.T) {
	node := run(t, broker.Configure(withKeys), broker.Set("sqs.listen", "0.0.0.0:0"))
	if host, _, err := net.SplitHostPort(node.Addr("sqs")); err != nil || !net.ParseIP(host).IsUnspecified() {
		t.Errorf("SQS listens on %s, want a wildcard address", node.Addr("sqs"))
	}
	_ = startError(t, broker.Configure(withKeys), broker.Edit(func(c *configs.Config) { c.Admin.Listen = "0.0.0.0:0" }))
}

// Reloaded access keys apply to the next request, even on open connections. If the new list of keys is invalid, the
// reload fails and the old keys stay in effect.
func TestAccessKeysAreReloaded(t *testing.T) {
	node := run(t, broker.Configure(withKeys))
	settings := node.Config()
	client := func(id, secret string) *sqs.Client { return signingClient(node, "us-east-1", id, secret, "") }
	old, rotated, added := client("orders-api", "a-secret"), client("orders-api", "new"), client("added", "c-secret")
	want := func(when string, codes ...string) {
		t.Helper()
		for i, c := range []*sqs.Client{old, rotated, added} {
			_, err := c.ListQueues(t.Context(), &sqs.ListQueuesInput{})
			if got := errorCode(err); got != codes[i] {
				t.Errorf("%s: client %d got error code %q, want %q", when, i, got, codes[i])
			}
		}
	}
	const mismatch, unknown = "SignatureDoesNotMatch", "InvalidClientTokenId"
	want("initially", "", mismatch, unknown)
	for name, keys := range map[string][]sqsplugin.AccessKey{
		"no secret": {{ID: "orders-api"}},
		"twice":     {{ID: "added", Secret: "c-secret"}, {ID: "added", Secret: "c-secret"}},
		"none":      nil,
	} {
		settings.Section("sqs").(*sqsplugin.Config).AccessKeys = keys
		if err := node.Reload(settings); err == nil {
			t.Errorf("%s: Reload succeeded, want an error", name)
		}
	}
	want("after failed reloads", "", mismatch, unknown)
	queue, polled := "polled", make(chan error, 1)
	created, err := old.CreateQueue(t.Context(), &sqs.CreateQueueInput{QueueName: &queue})
	if err != nil {
		t.Fatal(err)
	}
	go func() {
		_, err := old.ReceiveMessage(t.Context(), &sqs.ReceiveMessageInput{QueueUrl: created.QueueUrl, WaitTimeSeconds: 20})
		polled <- err
	}()
	awaitAdmin(t, node, "/api/v1/queues/polled/consumers", 200, `"user":"orders-api"`)
	settings.Section("sqs").(*sqsplugin.Config).AccessKeys = []sqsplugin.AccessKey{{ID: "orders-api", Secret: "new"}, {ID: "added", Secret: "c-secret"}}
	if err := node.Reload(settings); err != nil {
		t.Fatal(err)
	}
	want("after the reload", mismatch, "", "")
	if got := errorCode(<-polled); got != unknown {
		t.Errorf("a long poll with the old secret ended with error code %q, want %q", got, unknown)
	}
}

func TestReloadAddsFirstAccessKeys(t *testing.T) {
	node := run(t)
	settings := node.Config()
	if err := node.Reload(settings); err != nil {
		t.Errorf("Reload without changes: %v", err)
	}
	withKeys(settings.Section("sqs").(*sqsplugin.Config))
	if err := node.Reload(settings); err != nil {
		t.Fatal(err)
	}
	_, err := sqsClient(node).ListQueues(t.Context(), &sqs.ListQueuesInput{})
	if got := errorCode(err); got != "InvalidClientTokenId" {
		t.Errorf("error code for an unknown key = %q, want InvalidClientTokenId", got)
	}
}
