package admin_test

import (
	"fmt"
	"net/http"
	"strings"
	"testing"
	"time"

	"github.com/leasemq/broker"
)

// wantEffects checks that a request is refused, and that its dry run has exactly one effect for each part.
func (n *fullNode) wantEffects(request, body string, parts ...string) {
	n.t.Helper()
	n.do(409, strings.TrimSpace(request+" "+body), "would_discard")
	got := n.do(200, strings.TrimSpace(request+"?dry_run=true "+body), parts...)
	_, effects, _ := strings.Cut(got, `"effects":`)
	if strings.Count(effects, `","`) != len(parts)-1 || strings.Contains(got, `"password"`) {
		n.t.Errorf("%s %s returned %s, want only the effects %q", request, body, got, parts)
	}
}

func (n *fullNode) awaitStopped(want int) {
	n.t.Helper()
	for deadline := time.Now().Add(time.Minute); ; time.Sleep(20 * time.Millisecond) {
		overview := n.do(200, "GET overview")
		if strings.Count(overview, "(user ") == want {
			return
		}
		if time.Now().After(deadline) {
			n.t.Fatalf("want %d stopped entries in %s", want, overview)
		}
	}
}

func TestFirstEntriesNeedConfirmation(t *testing.T) {
	n := startBroker(t)
	n.wantEffects("POST users", `{"name":"ann","role":"admin","rules":["queue read q"]}`,
		"turns on authentication", "turns on the ACL", "turns on admin authentication", "closes these listeners")
	n.wantEffects("POST access-keys", `{"id":"ann"}`, "turns on signature checks", "closes these listeners", "an administrator with a password")
	n.do(404, "GET users/ann")
}

func TestLockoutNeedsConfirmation(t *testing.T) {
	start := func(options ...broker.Option) *fullNode {
		n := startBroker(t, options...)
		n.headers = []string{"Authorization: Bearer 0123456789abcdef"}
		n.do(200, `POST users?discard=true {"name":"ann","password":"pw","role":"admin"}`)
		n.headers = []string{"Authorization: Basic YW5uOnB3"} // ann:pw
		return n
	}
	n := start()
	n.do(200, `PATCH users/typo {"role":"admin"}`)
	n.do(200, `PATCH users/cert:ann {"role":"admin"}`)
	n.do(400, `PATCH users/ann?discard=true {"role":"none"}`, "no administrator would remain")
	n.do(200, `PUT permissions/group:staff?discard=true {"members":["ann"]}`)
	n.do(200, `PATCH users/group:staff {"role":"admin"}`)
	n.do(200, `PATCH users/ann {"role":"none"}`)
	for _, request := range []string{"POST users/ann/disable", "DELETE users/ann", "DELETE permissions/group:staff"} {
		n.wantEffects(request, "", "no administrator can log in")
	}
	start(broker.Set("admin.tokens", "[{name: t, role: admin, secret: 0123456789abcdef}]")).do(200, "DELETE users/ann")
}

// startWithSubscriptions returns a broker on which ann has set up one of everything that depends on a user.
func startWithSubscriptions(t *testing.T) *fullNode {
	n := startBroker(t)
	n.do(200, strings.ReplaceAll(`POST definitions?discard=true {"version":1,
		"users":[{"name":"ann","has_password":true}], "access_keys":["ann"],
		"permissions":[{"name":"group:apps","members":["ann"],"rules":["queue all *","topic all #"]}],
		"queues":[{"name":"billing"},{"name":"dead"},{"name":"feed"},
			{"name":"jobs","settings":{"dead_letter":{"queue":"dead","max_receives":1}},"rule_users":[{"queue":"dead","user":ANN}]},
			{"name":"in","settings":{"forward_to":"jobs"},"rule_users":[{"queue":"jobs","user":ANN}]}],
		"bindings":[{"queue":"feed","filter":"news/#","users":[ANN]}],
		"plugins":{"sns":[{"name":"orders","subscriptions":[
			{"protocol":"sqs","endpoint":"billing","dead_letter_queue":"dead","user":ANN}]}]}}`,
		"ANN", `{"name":"ann","listed":true}`))
	return n
}

func TestRevocationListsWhatItStops(t *testing.T) {
	n := startWithSubscriptions(t)
	all := []string{`\"billing\" to topic \"sns/orders\"`, `\"feed\"`, `redrive policy from queue \"jobs\"`, `forwarding rule from queue \"in\"`}
	n.wantEffects("POST users/ann/disable", "", all...)
	n.wantEffects("DELETE permissions/group:apps", "", append(all, "rely on group:apps")...)
	n.wantEffects("PUT permissions/user:ann", `{"rules":["queue deny dead"]}`, "dead letters of the subscription", "redrive policy")
	n.wantEffects("PUT permissions/pattern", `{"rules":["pattern deny news/%u"]}`, "some topics of", "rely on pattern")
	n.wantEffects("PUT permissions/user:*", `{"rules":["queue deny other"]}`, "rely on user:*")

	n.do(200, `PUT permissions/user:ann {"rules":["queue deny other"]}`)
	n.do(200, `PUT permissions/user:* {"rules":["queue read other"]}`)
	n.do(200, `PATCH users/ann {"generate_password":true}`)
	n.do(200, `DELETE access-keys/ann`)
	n.do(200, `POST users {"name":"bob"}`)
	n.wantEffects("DELETE users/ann", "", all...)
	n.awaitStopped(0)

	n.do(200, "POST users/ann/disable?discard=true")
	n.awaitStopped(len(all))
	n.do(200, "DELETE users/ann") // stops nothing more
	n.do(http.StatusNoContent, "DELETE queues/feed")
	n.awaitStopped(len(all) - 1)
}

func TestRemovingAUserWithoutAPasswordStopsTheirSubscriptions(t *testing.T) {
	n := startBroker(t)
	n.do(200, `POST definitions?discard=true {"version":1,"access_keys":["ann"],"queues":[{"name":"billing"}],
		"plugins":{"sns":[{"name":"orders","subscriptions":[
			{"protocol":"sqs","endpoint":"billing","user":{"name":"ann"}}]}]}}`)
	n.wantEffects("DELETE users/ann", "", `\"billing\" to topic \"sns/orders\"`)
	n.awaitStopped(0)
	n.do(200, "DELETE users/ann?discard=true")
	n.awaitStopped(1)
}

// Work that was set up before the user had a password does not stop when the password is removed.
func TestRemovingAUserStopsWorkThatPrecedesThePassword(t *testing.T) {
	for name, work := range map[string]string{
		"binding": `"queues":[{"name":"q"}],"bindings":[{"queue":"q","filter":"news/#","users":[{"name":"ann"}]}]`,
		"forwarding": `"queues":[{"name":"q"},
			{"name":"in","settings":{"forward_to":"q"},"rule_users":[{"queue":"q","user":{"name":"ann"}}]}]`,
		"SNS": `"queues":[{"name":"q"}],"plugins":{"sns":[{"name":"orders","subscriptions":[
			{"protocol":"sqs","endpoint":"q","user":{"name":"ann"}}]}]}`,
	} {
		t.Run(name, func(t *testing.T) {
			n := startBroker(t)
			n.do(200, `POST definitions?discard=true {"version":1,"access_keys":["ann"],`+work+`}`)
			n.do(200, `POST users?discard=true {"name":"ann"}`)
			n.do(200, `DELETE access-keys/ann?discard=true`)
			n.wantEffects("DELETE users/ann", "", `queue \"q\"`)
			n.do(200, "DELETE users/ann?discard=true", "now disabled")
			n.awaitStopped(1)
		})
	}
}

func TestRemovingAUserFreesTheNameIfThatStopsEverything(t *testing.T) {
	n := startWithSubscriptions(t)
	n.do(200, "DELETE users/ann?discard=true")
	n.awaitStopped(4)
	n.do(404, "GET users/ann")
}

func TestListOfStoppedSubscriptionsIsBounded(t *testing.T) {
	n := startBroker(t)
	var bindings []string
	for i := range 25 {
		bindings = append(bindings, fmt.Sprintf(`{"queue":"q","filter":"t%d","users":[{"name":"ann"}]}`, i))
	}
	n.do(200, `POST definitions {"version":1,"queues":[{"name":"q"}],"bindings":[`+strings.Join(bindings, ",")+`]}`)
	n.do(409, "POST users/ann/disable", "stops 5 more")
}

func TestCopiesForStoppedSubscriptionsAreDiscards(t *testing.T) {
	n := startWithSubscriptions(t)
	publish := func(topic string, wantDiscards int) {
		t.Helper()
		n.do(200, `POST topics/messages {"topic":"`+topic+`","messages":[{"body":"x"}]}`)
		want := fmt.Sprintf("broker_messages_discarded_total{reason=\"denied\"} %d\n", wantDiscards)
		if _, metrics := n.expect(200, "GET /metrics"); !strings.Contains(metrics, want) {
			t.Errorf("after a publish to %s, the metrics lack %s", topic, want)
		}
	}
	n.do(200, `PUT permissions/user:ann?discard=true {"rules":["topic deny news/secret"]}`)
	publish("news/secret", 0)
	n.do(200, "POST users/ann/disable?discard=true")
	publish("news/today", 1)
	publish("sns/orders", 2)
}
