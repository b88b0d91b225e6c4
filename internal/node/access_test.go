package node_test

import (
	"log/slog"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/aws/aws-sdk-go-v2/aws"
	"github.com/aws/aws-sdk-go-v2/service/sqs"

	"github.com/leasemq/broker/configs"
	broker "github.com/leasemq/broker/internal/node"
)

// TestAccessKeysMayDoWhatTheirPolicySays, which is read again on demand.
func TestAccessKeysMayDoWhatTheirPolicySays(t *testing.T) {
	file := filepath.Join(t.TempDir(), "acl")
	write := func(text string) {
		if err := os.WriteFile(file, []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	write("user orders-api\nqueue all orders*\nuser billing\nqueue read orders\n")
	var cfg configs.Config
	n := run(t, broker.Edit(withKeys), broker.Edit(func(c *configs.Config) {
		c.ACLFile = file
		cfg = *c
	}))
	api, billing := signingClient(n, "us-east-1", "orders-api", "a-secret", ""), signingClient(n, "us-east-1", "billing", "b-secret", "")
	want := func(what string, err error, code string) {
		t.Helper()
		if got := codeOf(err); got != code {
			t.Errorf("%s: %q, want %q", what, got, code)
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
	want("create by who may", err, "")
	_, err = create(api, "else")
	want("create another", err, "AccessDenied")
	_, err = billing.SendMessage(t.Context(), &sqs.SendMessageInput{QueueUrl: url, MessageBody: aws.String("x")})
	want("send by who may read", err, "AccessDenied")
	_, err = api.SendMessage(t.Context(), &sqs.SendMessageInput{QueueUrl: url, MessageBody: aws.String("x")})
	want("send", err, "")
	got, err := billing.ReceiveMessage(t.Context(), &sqs.ReceiveMessageInput{QueueUrl: url})
	want("receive", err, "")
	if err == nil && len(got.Messages) != 1 {
		t.Errorf("%d messages", len(got.Messages))
	}

	write("user billing\nqueue write orders\n")
	if err := n.Reload(cfg); err != nil {
		t.Fatal(err)
	}
	_, err = billing.ReceiveMessage(t.Context(), &sqs.ReceiveMessageInput{QueueUrl: url})
	want("receive after a change", err, "AccessDenied")
	_, err = billing.SendMessage(t.Context(), &sqs.SendMessageInput{QueueUrl: url, MessageBody: aws.String("x")})
	want("send after a change", err, "")

	write("billing may everything\n")
	if err := n.Reload(cfg); err == nil || !strings.Contains(err.Error(), "acl: "+file+": line 1") {
		t.Errorf("a broken file: %v", err)
	}
	_, err = billing.SendMessage(t.Context(), &sqs.SendMessageInput{QueueUrl: url, MessageBody: aws.String("x")})
	want("send after a broken file", err, "")
}

// TestLinesOfUsersAreOfNoUseWithoutNames has a start say so.
func TestLinesOfUsersAreOfNoUseWithoutNames(t *testing.T) {
	file := filepath.Join(t.TempDir(), "acl")
	for text, want := range map[string]bool{
		"user orders-api\nqueue all orders\n": true,
		"user *\nqueue read orders\n":         false,
		"queue read orders\n":                 false,
	} {
		if err := os.WriteFile(file, []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
		var out loggedText
		n := run(t, broker.WithLogger(slog.New(slog.NewTextHandler(&out, nil))), broker.Edit(func(c *configs.Config) { c.ACLFile = file }))
		if got := strings.Contains(out.String(), "nobody has a name"); got != want {
			t.Errorf("%q: warned %t, want %t:\n%s", text, got, want, out.String())
		}
		_, err := signingClient(n, "us-east-1", "orders-api", "a-secret", "").CreateQueue(t.Context(), &sqs.CreateQueueInput{QueueName: aws.String("orders")})
		if codeOf(err) != "AccessDenied" || strings.Contains(err.Error(), "key") {
			t.Errorf("%q: %v, want AccessDenied that speaks of no key", text, err)
		}
	}
}
