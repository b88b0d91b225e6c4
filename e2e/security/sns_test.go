package security

import (
	"net"
	"net/http"
	"net/url"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/aws/aws-sdk-go-v2/aws"

	"github.com/leasemq/broker/e2e/harness"
)

// snsFixture returns a fixture in which alice manages the topic "news", bob may read it, and carol may do nothing.
func snsFixture(t *testing.T, allowed string) *fixture {
	t.Parallel()
	f := sqsFixture(t)
	f.passwords["carol"] = password
	f.acl += "user alice\ntopic all sns/news\nuser bob\ntopic read sns/news\n"
	f.yaml = "sns: {topics: [{name: news}], allowed_endpoints: [" + allowed + "]}"
	return f
}

// sns returns an SNS client. It does not sign its requests if user is empty.
func (f *fixture) sns(user string) harness.SNSClient {
	return harness.SNSClient{
		Conn: harness.NewHTTPConn(f.dial("sqs"), timeout), Host: f.node.SQS,
		Key: aws.Credentials{AccessKeyID: user, SecretAccessKey: f.passwords[user]},
	}
}

func (f *fixture) publishNews() {
	f.t.Helper()
	_, err := f.sns("alice").Publish("news", messageBody)
	must(f.t, err)
}

func (f *fixture) wantGet(url string, want int) {
	f.t.Helper()
	if status, body, err := harness.Get(f.t, url); status != want {
		f.t.Errorf("GET %s: got status %d, %q and error %v, want status %d", url, status, body, err, want)
	}
}

func (f *fixture) snsStatus() string { return f.admin("GET", "/api/v1/plugins/sns/topics") }

func errorOf[T any](_ T, err error) error { return err }

func TestSNSActionsNeedPermissions(t *testing.T) {
	f := snsFixture(t, "")
	f.start()
	subscription, err := f.sns("alice").Subscribe("news", "a-q")
	must(t, err)
	const topic = harness.TopicARN + "news"
	params := []string{
		"Name", "news", "TopicArn", topic, "ResourceArn", topic, "SubscriptionArn", subscription, "Message", messageBody,
		"PublishBatchRequestEntries.member.1.Id", "1", "PublishBatchRequestEntries.member.1.Message", messageBody,
		"Protocol", "sqs", "Endpoint", harness.QueueARN + "b-q",
	}
	reading := strings.Fields("CreateTopic GetTopicAttributes ListTagsForResource GetDataProtectionPolicy ListSubscriptionsByTopic Subscribe")
	others := strings.Fields(`Publish PublishBatch DeleteTopic SetTopicAttributes TagResource UntagResource AddPermission RemovePermission
		PutDataProtectionPolicy GetSubscriptionAttributes SetSubscriptionAttributes Unsubscribe`)
	bob, carol := f.sns("bob"), f.sns("carol")
	before := f.snsStatus() + f.admin("GET", "/api/v1/queues?internal=true")
	for _, action := range append(reading, others...) {
		f.wantError(errorOf(f.sns("").Call(action, params...)), "status 403")
		f.wantError(errorOf(f.sns("mallory").Call(action, params...)), "status 403")
		f.wantError(errorOf(carol.Call(action, params...)), "AuthorizationError")
	}
	for _, action := range others {
		f.wantError(errorOf(bob.Call(action, params...)), "AuthorizationError")
	}
	f.wantError(carol.CreateTopic("new.fifo"), "AuthorizationError")
	f.wantError(errorOf(carol.Publish("missing", messageBody)), "AuthorizationError") // not NotFound
	f.wantError(errorOf(bob.Subscribe("news", "a-other")), "AuthorizationError")
	f.wantError(errorOf(bob.Subscribe("news", "a-q")), "AuthorizationError") // would return the ARN of alice's subscription
	f.wantError(errorOf(bob.Subscribe("news", "b-q", "RedrivePolicy", `{"deadLetterTargetArn":"`+harness.QueueARN+`a-q"}`)), "AuthorizationError")
	if after := f.snsStatus() + f.admin("GET", "/api/v1/queues?internal=true"); after != before {
		t.Errorf("denied requests changed the broker from\n%s\nto\n%s", before, after)
	}
	for action, c := range map[string]harness.SNSClient{"ListTopics": carol, "ListSubscriptions": bob, "ListSubscriptionsByTopic": bob} {
		if out, err := c.Call(action, params...); err != nil || out.Text("member") != "" {
			t.Errorf("%s by %s: got %s and error %v, want an empty list", action, c.Key.AccessKeyID, out, err)
		}
	}
	for _, action := range reading {
		must(t, errorOf(bob.Call(action, params...)))
	}
	f.wantAudit("changed", "bob", "action=subscription.create resource=sns/news")
	f.wantAudit("denied", "carol", "resource=sns/news")
	must(t, errorOf(f.sns("alice").Call("DeleteTopic", params...)))
	f.wantAudit("changed", "alice", "action=topic.delete resource=sns/news")
}

func TestSNSCannotNameInternalQueues(t *testing.T) {
	f := snsFixture(t, "")
	f.acl += "user alice\nqueue all *\ntopic all #\n"
	f.start()
	alice := f.sns("alice")
	must(t, alice.CreateTopic("t.fifo"))
	for _, queue := range []string{"sns/fifo/t.fifo", "sns/sms", "sns/http/x", "mqtt/lamp", "dsub/x", "$scheduled/topics"} {
		f.wantError(errorOf(alice.Subscribe("t.fifo", queue)), "InvalidParameter")
		f.wantError(errorOf(alice.Subscribe("t.fifo", "a-q", "RedrivePolicy", `{"deadLetterTargetArn":"`+harness.QueueARN+queue+`"}`)), "InvalidParameter")
	}
	if f.as("alice").(sqsClient).call("DeleteQueue", onQueue("sns%2Ffifo%2Ft.fifo")) == nil {
		t.Error("an SQS client deleted the queue that deduplicates a topic")
	}
}

func TestSNSPublicURLsDoOnlyWhatTheyName(t *testing.T) {
	f := snsFixture(t, "127.0.0.1")
	f.start()
	e := harness.StartSNSEndpoint(t, nil)
	ofQueue, err := f.sns("bob").Subscribe("news", "b-q")
	must(t, err)
	arn, err := f.sns("alice").Subscribe("news", e.URL)
	must(t, err)
	confirm := e.Next(t, "SubscriptionConfirmation")
	f.wantGet(strings.Replace(confirm.SubscribeURL, confirm.Token, confirm.Token[:72], 1), http.StatusBadRequest) // only the ID
	f.wantGet(confirm.SubscribeURL+"&AuthenticateOnUnsubscribe=true", http.StatusForbidden)
	f.wantGet(confirm.SubscribeURL+"&Action=Publish&Message=x", http.StatusForbidden)
	f.wantGet(confirm.SigningCertURL, http.StatusOK)
	f.wantGet(f.node.URL()+"/SimpleNotificationService-x.pem?Action=ListTopics", http.StatusNotFound)
	f.wantGet(f.node.URL()+"/?Action=Unsubscribe&SubscriptionArn="+ofQueue, http.StatusForbidden)

	// The ARN is enough to end the subscription, so another reader must not get it by subscribing the same URL.
	if stolen, _ := f.sns("bob").Subscribe("news", e.URL); stolen == arn {
		t.Error("bob got the ARN of alice's subscription")
	}
	f.wantGet(confirm.SubscribeURL, http.StatusOK)
	f.publishNews()
	f.wantGet(e.Next(t, "Notification").UnsubscribeURL, http.StatusOK)
	e.Next(t, "UnsubscribeConfirmation")
}

func TestSNSReaderCannotPileUpConfirmations(t *testing.T) {
	f := snsFixture(t, "127.0.0.1")
	f.start()
	bob := f.sns("bob")
	for range 20 {
		must(t, errorOf(bob.Subscribe("news", "http://127.0.0.1:1/")))
	}
	if status := f.snsStatus(); !strings.Contains(status, `"backlog":8`) {
		t.Errorf("got the status %s, want a backlog of 8", status)
	}
}

func TestSNSKeepsEndpointSecrets(t *testing.T) {
	f := snsFixture(t, "127.0.0.1")
	f.start()
	e := harness.StartSNSEndpoint(t, func(http.ResponseWriter, *http.Request) { panic(http.ErrAbortHandler) })
	e.URL = strings.Replace(e.URL, "//", "//user:"+password+"@", 1) + "/" + secret + "?key=" + secret
	arn := e.Subscribe(t, f.sns("bob"), "news")
	f.publishNews()
	f.await("a failed delivery", func() bool { return f.logged("SNS delivery failed") > 0 })
	shown := f.snsStatus() + f.admin("GET", "/metrics") + f.admin("GET", "/api/v1/queues") + f.node.Log.String()
	if strings.Contains(shown, secret) || strings.Contains(shown, arn) {
		t.Errorf("the status or the log shows a secret:\n%s", shown)
	}
	if out, err := f.sns("alice").Call("ListSubscriptions"); err != nil || out.Text("Endpoint") == "" || strings.Contains(string(out), password) {
		t.Errorf("got %s and error %v, want the endpoint without its password", out, err)
	}
}

// Whoever chooses a dead-letter queue gets the topic's messages through it, and so must remain allowed to read them.
func TestSNSDeadLettersNeedTheirUsersPermissionOnTheTopic(t *testing.T) {
	f := snsFixture(t, "127.0.0.1")
	f.acl += "topic manage sns/news\nqueue all a-missing\n"
	f.start()
	ofQueue, err := f.sns("alice").Subscribe("news", "a-missing")
	must(t, err)
	refusing := harness.StartSNSEndpoint(t, http.NotFound)
	for _, arn := range []string{ofQueue, refusing.Subscribe(t, f.sns("alice"), "news")} {
		must(t, errorOf(f.sns("bob").Call("SetSubscriptionAttributes",
			"SubscriptionArn", arn, "AttributeName", "RedrivePolicy", "AttributeValue", redriveTo("b-q"))))
	}
	f.publishNews()
	f.awaitMetric(`broker_queue_messages{queue="b-q",state="ready"} 2`)

	f.acl += "topic deny sns/news\n"
	f.reload()
	f.publishNews()
	f.awaitMetric(`broker_messages_discarded_total{reason="denied"} 2`)
}

func TestSNSNewSubscriberDoesNotRestartADeadLetterQueue(t *testing.T) {
	f := snsFixture(t, "")
	f.acl += "queue all a-missing\nuser alice\nqueue write b-q\n"
	f.start()
	must(t, errorOf(f.sns("bob").Subscribe("news", "a-missing", "RedrivePolicy", redriveTo("b-q"))))
	delete(f.passwords, "bob")
	f.reload()
	must(t, errorOf(f.sns("alice").Subscribe("news", "a-missing")))
	f.publishNews()
	f.awaitMetric(`broker_messages_discarded_total{reason="denied"} 1`)
}

func TestSNSEndpointOutlivesARotatedKey(t *testing.T) {
	f := snsFixture(t, "127.0.0.1")
	f.acl += "user hook\ntopic read sns/news\n"
	f.start()
	f.change("POST", "access-keys", `{"id":"hook","secret":"`+password+`"}`)
	f.passwords["hook"] = password
	e := harness.StartSNSEndpoint(t, nil)
	e.Subscribe(t, f.sns("hook"), "news")
	f.change("POST", "access-keys", `{"id":"hook-2","user":"hook"}`)
	f.admin("DELETE", "/api/v1/access-keys/hook") // needs no confirmation
	f.publishNews()
	e.Next(t, "Notification")
}

func TestSNSCopyMustSatisfyTheSchemaOfItsQueue(t *testing.T) {
	f := snsFixture(t, "")
	schema := filepath.Join(t.TempDir(), "schema.json")
	must(t, os.WriteFile(schema, []byte(`{"type": "object", "required": ["Message"], "properties": {"Message": {"const": "good"}}}`), 0o600))
	f.yaml += "\njsonschema: {rules: [{queue: a-q, schema_file: " + schema + "}]}"
	f.start()
	alice := f.sns("alice")
	arn, err := alice.Subscribe("news", "a-q")
	must(t, err)
	must(t, errorOf(alice.Publish("news", "good")))
	f.wantError(errorOf(alice.Publish("news", "bad")), "message rejected")
	must(t, errorOf(alice.Call("SetSubscriptionAttributes", "SubscriptionArn", arn, "AttributeName", "RawMessageDelivery", "AttributeValue", "true")))
	must(t, errorOf(alice.Publish("news", `{"Message": "good"}`)))
	f.wantError(errorOf(alice.Publish("news", "good")), "message rejected")
}

func TestSNSCallsOnlyAllowedEndpoints(t *testing.T) {
	f := snsFixture(t, `"*", "*.localhost"`)
	f.start("--metrics-listen", "127.0.0.1:0")
	bob := f.sns("bob")
	refuse := func(hosts ...string) {
		t.Helper()
		for _, host := range hosts {
			if _, err := bob.Subscribe("news", "http://"+host+"/"); err == nil || !strings.Contains(err.Error(), "not allowed") {
				t.Errorf("subscribe %s: got error %v, want a refusal", host, err)
			}
		}
	}
	refuse("127.0.0.1", "localhost", "LOCALHOST", "example.com@127.0.0.1", "[::1]", "[::ffff:127.0.0.1]", "[::ffff:a00:1]", "10.0.0.1", "100.64.0.1", "[fd00::1]")
	f.wantAudit("denied", "bob", "action=subscription.endpoint")

	f.yaml = `sns: {allowed_endpoints: ["0.0.0.0/0", "::/0", localhost]}`
	f.reload()
	refuse("169.254.169.254", "[::ffff:169.254.169.254]", "[64:ff9b::a9fe:a9fe]", "[2002:a9fe:a9fe::]", "[fd00:ec2::254]", "100.100.100.200",
		"[fe80::1%25lo]", "0.0.0.0", "[::]", "224.0.0.1")
	for _, addr := range f.node.Listeners {
		_, port, _ := net.SplitHostPort(addr)
		refuse(addr, "localhost:"+port, "127.0.0.2:"+port, "[::ffff:127.0.0.1]:"+port, "127.0.0.1:0"+port)
	}
}

func TestSNSFollowsNoRedirectAndChecksEachDelivery(t *testing.T) {
	f := snsFixture(t, "127.0.0.1")
	f.start()
	target := harness.StartSNSEndpoint(t, nil)
	e := harness.StartSNSEndpoint(t, http.RedirectHandler(target.URL, http.StatusTemporaryRedirect).ServeHTTP)
	e.Subscribe(t, f.sns("bob"), "news")
	f.publishNews()
	f.await("the redirect to fail", func() bool { return strings.Contains(f.snsStatus(), "status 307") })
	e.Next(t, "Notification")

	// The new list allows the host, but only on another port.
	other, _ := url.Parse(target.URL)
	f.yaml = `sns: {allowed_endpoints: ["` + other.Host + `"]}`
	f.reload()
	f.publishNews()
	f.await("the delivery to be refused", func() bool { return strings.Contains(f.snsStatus(), "not allowed") })
	if len(e.Received)+len(target.Received) > 0 {
		t.Errorf("the endpoint got %d forbidden requests, and the target of its redirect %d", len(e.Received), len(target.Received))
	}
}
