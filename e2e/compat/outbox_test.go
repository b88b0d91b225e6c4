//go:build unix

package compat

import (
	"encoding/json"
	"net"
	"net/http"
	"net/http/httptest"
	"os"
	"testing"
	"time"

	"github.com/leasemq/broker/e2e/harness"
)

// endpointAddress is part of a stored subscription, so it must never change. Its port is below those that other tests use.
const endpointAddress = "127.0.0.1:9399"

// startWithEndpoint starts a broker, and an endpoint that responds to its notifications with the given status.
func startWithEndpoint(t *testing.T, dir string, status int) (*harness.Node, *harness.SNSEndpoint) {
	e := &harness.SNSEndpoint{URL: "http://" + endpointAddress, Received: make(chan harness.SNSMessage, 1000)}
	respond := func(w http.ResponseWriter, r *http.Request) {
		var m harness.SNSMessage
		if err := json.NewDecoder(r.Body).Decode(&m); err != nil {
			w.WriteHeader(http.StatusInternalServerError)
			return
		}
		e.Received <- m
		if m.Type == "Notification" {
			w.WriteHeader(status)
		}
	}
	server := &httptest.Server{Config: &http.Server{Handler: http.HandlerFunc(respond)}}
	// Tests that run at the same time take turns.
	err := harness.Eventually(time.Minute, func() (bool, error) {
		var err error
		server.Listener, err = net.Listen("tcp", endpointAddress)
		return err == nil, nil
	})
	if err != nil {
		t.Fatalf("wait for the address %s to be free: %v", endpointAddress, err)
	}
	server.Start()
	t.Cleanup(server.Close)
	return harness.StartNode(t, "--data", dir, "--set", "sns.allowed_endpoints=127.0.0.1"), e
}

// createOutbox stores a confirmed HTTP subscription with a notification that waits for a retry.
func createOutbox(t *testing.T, dir string) {
	check(t, os.Rename(newStore(t), dir))
	n, endpoint := startWithEndpoint(t, dir, http.StatusServiceUnavailable)
	sns := harness.DialSQS(t, n).SNS()
	check(t, sns.CreateTopic("hooks"))
	endpoint.Subscribe(t, sns, "hooks",
		"DeliveryPolicy", `{"healthyRetryPolicy": {"numRetries": 100, "minDelayTarget": 1, "maxDelayTarget": 1}}`)
	_, err := sns.Publish("hooks", "pending")
	check(t, err)
	for range 2 { // the second attempt shows that the first failure is stored
		endpoint.Next(t, "Notification")
	}
	equal(t, n.Stop(), 0)
}

func verifyOutbox(t *testing.T, dir string) {
	n, endpoint := startWithEndpoint(t, dir, http.StatusOK)
	equal(t, endpoint.Next(t, "Notification").Message, "pending")
	_, err := harness.DialSQS(t, n).SNS().Publish("hooks", "new")
	check(t, err)
	equal(t, endpoint.Next(t, "Notification").Message, "new")
}

// createWebhookOwner stores a webhook that an operator has subscribed.
func createWebhookOwner(t *testing.T, dir string) {
	check(t, os.Rename(newStore(t), dir))
	n, endpoint := startWithEndpoint(t, dir, http.StatusOK)
	addUser(t, n, "ann", "--role", "admin")
	runAsAnn(t, n, "sns", "create", "hooks")
	runAsAnn(t, n, "sns", "subscribe", "hooks", endpoint.URL)
	endpoint.Next(t, "SubscriptionConfirmation")
	equal(t, n.Stop(), 0)
}

func verifyWebhookOwner(t *testing.T, dir string) {
	n, _ := startWithEndpoint(t, dir, http.StatusOK)
	contains(t, runAsAnn(t, n, "sns", "ls", "hooks", "-o", "json"), `"operator": "ann"`)
}

func runAsAnn(t *testing.T, n *harness.Node, args ...string) string {
	t.Helper()
	return harness.CLI(t, n, append(args, "--admin-user", "ann", "--password-file", secretFile(t, password))...)
}
