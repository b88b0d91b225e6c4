package harness

import (
	"encoding/json"
	"encoding/pem"
	"io"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"testing"
	"time"
)

// SNSMessage is the JSON envelope of an SNS message.
type SNSMessage struct {
	Type, MessageId, Message, SequenceNumber, Token string
	SubscribeURL, UnsubscribeURL, SigningCertURL    string
}

// SNSEndpoint is the HTTP server of a subscriber. Test cleanup closes it.
type SNSEndpoint struct {
	URL      string
	Received chan SNSMessage // drops what exceeds its capacity
}

// StartSNSEndpoint starts an endpoint. If respond is not nil, it responds to the notifications.
func StartSNSEndpoint(t *testing.T, respond http.HandlerFunc) *SNSEndpoint {
	e, _ := startSNSEndpoint(t, httptest.NewServer, respond)
	return e
}

// StartHTTPSEndpoint is like StartSNSEndpoint, but uses TLS. It also returns the value for sns.ca_file.
func StartHTTPSEndpoint(t *testing.T, respond http.HandlerFunc) (e *SNSEndpoint, caFile string) {
	t.Helper()
	e, server := startSNSEndpoint(t, httptest.NewTLSServer, respond)
	caFile = filepath.Join(t.TempDir(), "endpoint-ca.pem")
	certificate := pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: server.Certificate().Raw})
	if err := os.WriteFile(caFile, certificate, 0o600); err != nil {
		t.Fatal(err)
	}
	return e, caFile
}

func startSNSEndpoint(
	t *testing.T, start func(http.Handler) *httptest.Server, respond http.HandlerFunc,
) (*SNSEndpoint, *httptest.Server) {
	e := &SNSEndpoint{Received: make(chan SNSMessage, 1000)}
	server := start(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		var m SNSMessage
		body, _ := io.ReadAll(r.Body)
		_ = json.Unmarshal(body, &m) // a raw message leaves m empty
		select {
		case e.Received <- m:
		default:
		}
		if respond != nil && r.Header.Get("X-Amz-Sns-Message-Type") == "Notification" {
			respond(w, r)
		}
	}))
	t.Cleanup(server.Close)
	e.URL = server.URL
	return e, server
}

// Next returns the next message of the given type, and skips the others.
func (e *SNSEndpoint) Next(t *testing.T, kind string) SNSMessage {
	t.Helper()
	for timeout := time.After(sqsTimeout); ; {
		select {
		case m := <-e.Received:
			if m.Type == kind {
				return m
			}
		case <-timeout:
			t.Fatalf("the endpoint received no %s within %v", kind, sqsTimeout)
		}
	}
}

// Subscribe subscribes the endpoint to a topic, confirms the subscription and returns its ARN.
func (e *SNSEndpoint) Subscribe(t *testing.T, c SNSClient, topic string, attributes ...string) string {
	t.Helper()
	arn, err := c.Subscribe(topic, e.URL, attributes...)
	if err == nil {
		token := e.Next(t, "SubscriptionConfirmation").Token
		_, err = c.Call("ConfirmSubscription", "TopicArn", TopicARN+topic, "Token", token)
	}
	if err != nil {
		t.Fatalf("subscribe %s to the topic %s: %v", e.URL, topic, err)
	}
	return arn
}
