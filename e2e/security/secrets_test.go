package security

import (
	"encoding/json"
	"fmt"
	"net/http"
	"net/url"
	"path"
	"strings"
	"testing"

	"github.com/leasemq/broker/e2e/harness"
)

// wantUnlisted checks that a capability is neither in the log nor in what the monitor role can read.
func (f *fixture) wantUnlisted(capability string) {
	f.t.Helper()
	paths := []string{"/metrics", "/api/v1/overview", "/api/v1/queues?internal=true", "/api/v1/connections", "/api/v1/plugins/sns/topics"}
	var list struct{ Connections []struct{ ID uint64 } }
	must(f.t, json.Unmarshal([]byte(f.admin("GET", "/api/v1/connections")), &list))
	for _, c := range list.Connections {
		var details struct{ Consumers []struct{ Queue string } }
		address := fmt.Sprint("/api/v1/connections/", c.ID)
		must(f.t, json.Unmarshal([]byte(f.admin("GET", address)), &details))
		paths = append(paths, address)
		for _, s := range details.Consumers {
			paths = append(paths, "/api/v1/topics/bindings?queue="+url.QueryEscape(s.Queue), "/api/v1/queues/"+url.PathEscape(s.Queue)+"/explain")
		}
	}
	for _, address := range paths {
		if body, _ := f.tryAdmin("GET", address, ""); strings.Contains(body, capability) {
			f.t.Errorf("%s reveals %s", address, capability)
		}
	}
	if f.logged(capability) > 0 {
		f.t.Errorf("the log reveals %s", capability)
	}
}

func TestMonitoringRevealsNoSubscriptionID(t *testing.T) {
	f := snsFixture(t, "127.0.0.1")
	f.start()
	e := harness.StartSNSEndpoint(t, nil)
	arn, err := f.sns("bob").Subscribe("news", e.URL)
	must(t, err)
	f.wantGet(e.Next(t, "SubscriptionConfirmation").SubscribeURL, http.StatusOK)
	f.publishNews()
	e.Next(t, "Notification")
	f.wantUnlisted(arn[strings.LastIndexByte(arn, ':')+1:])
}

func TestMonitoringRevealsNoReplyToken(t *testing.T) {
	t.Parallel()
	f := newFixture(t, driver{name: "stomp", login: loginSTOMP})
	f.start()
	alice, bob := f.as("alice").(stompClient), f.as("bob").(stompClient)
	alice.Must(t, "SUBSCRIBE", "", "id", "requests", "destination", "/queue/a-q")
	for _, temporary := range []string{"/temp-queue/r", "/temp-topic/r"} {
		alice.Must(t, "SUBSCRIBE", "", "id", temporary, "destination", temporary)
		alice.Must(t, "SEND", "request", "destination", "/queue/a-q", "reply-to", temporary)
		replyTo := alice.Next(t).Headers["reply-to"]
		bob.Must(t, "SEND", "reply", "destination", replyTo)
		if got := alice.Next(t).Body; got != "reply" {
			t.Errorf("%s delivered %q, want the reply", temporary, got)
		}
		f.wantUnlisted(path.Base(replyTo))
	}
}

func TestSubscriberCannotChooseTheURLsThatAnEndpointVisits(t *testing.T) {
	f := snsFixture(t, "127.0.0.1")
	f.start()
	e, bob := harness.StartSNSEndpoint(t, nil), f.sns("bob")
	bob.Host = "evil.example"
	must(t, errorOf(bob.Subscribe("news", e.URL)))
	confirm := e.Next(t, "SubscriptionConfirmation")
	for _, address := range []string{confirm.SubscribeURL, confirm.SigningCertURL} {
		if !strings.HasPrefix(address, f.node.URL()+"/") {
			t.Errorf("got the URL %s, want one of the broker", address)
		}
	}
}
