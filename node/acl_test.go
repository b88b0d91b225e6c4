package node_test

import (
	"log/slog"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/aws/aws-sdk-go-v2/aws"
	"github.com/aws/aws-sdk-go-v2/service/sqs"

	"github.com/leasemq/broker"
	"github.com/leasemq/broker/configs"
)

func TestACLAppliesToAccessKeysAndReloads(t *testing.T) {
	file := filepath.Join(t.TempDir(), "acl")
	write := func(text string) {
		if err := os.WriteFile(file, []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	write("user orders-api\nqueue all orders*\nuser billing\nqueue read orders\n")
	var cfg configs.Config
	n := run(t, broker.Configure(withKeys), broker.Edit(func(c *configs.Config) {
		c.ACLFile = file
		cfg = *c
	}))
	api, billing := signingClient(n, "us-east-1", "orders-api", "a-secret", ""), signingClient(n, "us-east-1", "billing", "b-secret", "")
	want := func(what string, err error, code string) {
		t.Helper()
		if got := errorCode(err); got != code {
			t.Errorf("%s: got error code %q, want %q", what, got, code)
		}
	}
	create := func(c *sqs.Client, name string) (*string, error) {
		q, err := c.CreateQueue(t.Context(), &sqs.CreateQueueInput{QueueName: &name})
		if err != nil {
			return nil, err
		}
		return q.QueueUrl, nil
	}
	url, err := create(api, "orders")
	want("create with permission", err, "")
	_, err = create(api, "else")
	want("create without permission", err, "AccessDenied")
	_, err = billing.SendMessage(t.Context(), &sqs.SendMessageInput{QueueUrl: url, MessageBody: aws.String("x")})
	want("send with read permission", err, "AccessDenied")
	_, err = api.SendMessage(t.Context(), &sqs.SendMessageInput{QueueUrl: url, MessageBody: aws.String("x")})
	want("send", err, "")
	got, err := billing.ReceiveMessage(t.Context(), &sqs.ReceiveMessageInput{QueueUrl: url})
	want("receive", err, "")
	if err == nil && len(got.Messages) != 1 {
		t.Errorf("received %d messages, want 1", len(got.Messages))
	}

	write("user billing\nqueue write orders\n")
	if err := n.Reload(cfg); err != nil {
		t.Fatal(err)
	}
	_, err = billing.ReceiveMessage(t.Context(), &sqs.ReceiveMessageInput{QueueUrl: url})
	want("receive after reload", err, "AccessDenied")
	_, err = billing.SendMessage(t.Context(), &sqs.SendMessageInput{QueueUrl: url, MessageBody: aws.String("x")})
	want("send after reload", err, "")

	write("billing may everything\n")
	if err := n.Reload(cfg); err == nil || !strings.Contains(err.Error(), "acl_file: "+file+": line 1") {
		t.Errorf("Reload with an invalid ACL = %v, want a line number", err)
	}
	_, err = billing.SendMessage(t.Context(), &sqs.SendMessageInput{QueueUrl: url, MessageBody: aws.String("x")})
	want("send after failed reload", err, "")
}

func TestUserRulesWithoutAuthenticationWarn(t *testing.T) {
	file := filepath.Join(t.TempDir(), "acl")
	for text, want := range map[string]bool{
		"user orders-api\nqueue all orders\n": true,
		"user *\nqueue read orders\n":         false,
		"queue read orders\n":                 false,
	} {
		if err := os.WriteFile(file, []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
		var out logs
		n := run(t, broker.WithLogger(slog.New(slog.NewTextHandler(&out, nil))), broker.Edit(func(c *configs.Config) { c.ACLFile = file }))
		if got := strings.Contains(out.String(), "all clients are anonymous"); got != want {
			t.Errorf("ACL %q: warning about anonymous clients logged = %t, want %t:\n%s", text, got, want, out.String())
		}
		_, err := signingClient(n, "us-east-1", "orders-api", "a-secret", "").CreateQueue(t.Context(), &sqs.CreateQueueInput{QueueName: aws.String("orders")})
		if errorCode(err) != "AccessDenied" || strings.Contains(err.Error(), "key") {
			t.Errorf("ACL %q: CreateQueue returned %v, want an AccessDenied error whose text does not mention an access key", text, err)
		}
	}
}
