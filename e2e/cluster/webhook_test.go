package cluster

import (
	"fmt"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/leasemq/broker/e2e/harness"
	"github.com/leasemq/broker/internal/testing/tier"
)

// The primary dies while the endpoint holds its requests, so the new primary has to repeat those and send the backlog.
func TestHTTPSWebhookGetsEveryMessageThroughAFailover(t *testing.T) {
	tier.Integration(t)
	t.Parallel()
	const backlog = 50
	var holding atomic.Bool
	holding.Store(true)
	endpoint, caFile := harness.StartHTTPSEndpoint(t, func(_ http.ResponseWriter, r *http.Request) {
		if user, password, _ := r.BasicAuth(); user != "hook" || password != "secret" {
			t.Errorf("the request has the credentials %q and %q", user, password)
		}
		if holding.Load() {
			<-r.Context().Done()
		}
	})
	endpoint.URL = strings.Replace(endpoint.URL, "//", "//hook:secret@", 1)
	config := filepath.Join(t.TempDir(), "broker.yaml")
	must(t, os.WriteFile(config, fmt.Appendf(nil, "sns: {allowed_endpoints: [127.0.0.1], ca_file: %q}", caFile), 0o600))
	tc := startCluster(t, "--config", config)
	tc.awaitStandby()
	primary, standby := tc.awaitPrimary("")
	c := harness.DialSQS(t, standby.process).SNS()
	must(t, c.CreateTopic("news"))
	endpoint.Subscribe(t, c, "news")

	missing := map[string]bool{}
	publish := func(prefix string) {
		for i := range backlog {
			text := fmt.Sprint(prefix, i)
			_, err := c.Publish("news", text)
			must(t, err)
			missing[text] = true
		}
	}
	publish("before-")
	held := endpoint.Next(t, "Notification")
	signer := certificate(t, primary.process, held)
	primary.kill()
	for len(endpoint.Received) > 0 {
		<-endpoint.Received // these got no response
	}
	holding.Store(false)
	tc.awaitPrimary(primary.name)
	c = harness.DialSQS(t, standby.process).SNS()
	publish("after-")

	var last harness.SNSMessage
	for len(missing) > 0 {
		last = endpoint.Next(t, "Notification")
		delete(missing, last.Message)
		if last.Message == held.Message && last.MessageId != held.MessageId {
			t.Errorf("the repeat of message %s has the ID %s", held.MessageId, last.MessageId)
		}
	}
	if certificate(t, standby.process, last) != signer {
		t.Error("the new primary signs with another key")
	}
}
