//go:build unix

package compat

import (
	"encoding/json"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/aws/aws-sdk-go-v2/aws"

	"github.com/leasemq/broker/e2e/harness"
)

const (
	password  = "the stored password"
	keySecret = "the-secret-of-the-stored-access-key"
	linkQueue = "bridge.office.up"
	linkShare = 6 // three quarters of that queue's limit

	wrappedBase64 = "AAEC\n/w=="
)

// siteSettings returns the flags of a broker that has users and a bridge. The bridge's remote is never reachable.
func siteSettings() []string {
	return []string{
		"--set", "listeners={sqs: {allow_anonymous: true}, stomp: {allow_anonymous: true}, mqtt: {allow_anonymous: true}}",
		"--set", "policies=[{name: link, match: " + linkQueue + ", max_messages: 8}]",
		"--set", "bridge.site=shop",
		"--set", `bridge.remotes=[{name: office, urls: ["amqp://127.0.0.1:1"], links: [{name: up, direction: out, topic: "up/#"}]}]`,
	}
}

// fillSite stores definitions, and the data of bridges and of SNS regions.
func fillSite(t *testing.T, n *harness.Node) {
	fillDefinitions(t, n)
	fillBridge(t, n)
	fillRegions(t, n)

	sqs := harness.DialSQS(t, n)
	_, err := sqs.Send(harness.SQSSend{
		QueueUrl: sqs.CreateQueue(t, "encoded", nil), MessageBody: wrappedBase64,
		MessageAttributes: map[string]harness.SQSAttribute{"LeaseMQ.BodyEncoding": {DataType: "String", StringValue: "base64"}},
	})
	check(t, err)
	dialWatcher(t, n).Subscribe(t, "state/#", 1) // queues the retained message
}

func verifySite(t *testing.T, n *harness.Node) {
	verifyDefinitions(t, n)
	verifyBridge(t, n)
	verifyRegions(t, n)

	receive(t, harness.DialSQS(t, n), "encoded", 10, wrappedBase64)
	retained := dialWatcher(t, n).Next(t)
	equal(t, string(retained.Payload), "open")
	equal(t, retained.Retain, true)
}

func dialWatcher(t *testing.T, n *harness.Node) *harness.MQTTClient {
	return harness.DialMQTT(t, n.MQTT, harness.MQTTSession{ID: "watcher", Expiry: 86400, User: "ann", Password: password})
}

func addUser(t *testing.T, n *harness.Node, args ...string) {
	t.Helper()
	cmd := command(t, append([]string{"user", "add", "--yes", "--admin", "http://" + n.Admin}, args...)...)
	cmd.Stdin = strings.NewReader(password)
	if out, err := cmd.CombinedOutput(); err != nil {
		t.Fatalf("add the user %q: %v\n%s", args, err, out)
	}
}

func secretFile(t *testing.T, secret string) string {
	name := filepath.Join(t.TempDir(), "secret")
	check(t, os.WriteFile(name, []byte(secret), 0o600))
	return name
}

func fillDefinitions(t *testing.T, n *harness.Node) {
	harness.CLI(t, n, "acl", "add", "anonymous", "queue all *", "topic all #", "--yes")
	harness.CLI(t, n, "acl", "add", "group:staff", "topic write up/#", "--member", "ann")
	addUser(t, n, "ann", "--rule", "topic read state/#")
	addUser(t, n, "disabled")
	addUser(t, n, "removed")
	harness.CLI(t, n, "user", "disable", "disabled")
	harness.CLI(t, n, "user", "rm", "removed")
	harness.CLI(t, n, "user", "key", "add", "api", "--yes", "--secret-file", secretFile(t, keySecret))
	harness.CLI(t, n, "user", "quota", "set", "ann", "--connections", "77")
	harness.CLI(t, n, "policy", "set", "reports", "--match", "reports*", "--visibility-timeout", "77s")
}

func verifyDefinitions(t *testing.T, n *harness.Node) {
	for user, want := range map[string]bool{"ann": true, "disabled": false, "removed": false} {
		if _, err := harness.TryDialSTOMP(t, n.STOMP, "login", user, "passcode", password); (err == nil) != want {
			t.Errorf("log in as %s: got the error %v, want success: %t", user, err, want)
		}
	}
	if dialAnn(t, n).Do("SEND", "", "destination", "/queue/orders") == nil {
		t.Error("a send without permission succeeded")
	}
	for _, secret := range []string{keySecret, "wrong"} {
		sns := harness.DialSQS(t, n).SNS()
		sns.Key = aws.Credentials{AccessKeyID: "api", SecretAccessKey: secret}
		if _, err := sns.Call("ListTopics"); (err == nil) != (secret == keySecret) {
			t.Errorf("sign with the secret %q: got the error %v", secret, err)
		}
	}
	contains(t, harness.CLI(t, n, "user", "quota", "ls"), " 77 ")
	harness.CLI(t, n, "queue", "create", "reports")
	equal(t, harness.DialSQS(t, n).Attributes(t, queueURL("reports"))["VisibilityTimeout"], "77")
}

// fillUserKey stores an access key whose ID differs from the name of its user.
func fillUserKey(t *testing.T, n *harness.Node) {
	harness.CLI(t, n, "user", "key", "add", "laptop", "--user", "bob", "--yes", "--secret-file", secretFile(t, keySecret))
	harness.CLI(t, n, "acl", "add", "user:bob", "topic all sns/bob")
}

func verifyUserKey(t *testing.T, n *harness.Node) {
	sns := harness.DialSQS(t, n).SNS()
	sns.Key = aws.Credentials{AccessKeyID: "laptop", SecretAccessKey: keySecret}
	check(t, sns.CreateTopic("bob"))
	contains(t, fmt.Sprint(sns.CreateTopic("other")), "AuthorizationError")
}

func dialAnn(t *testing.T, n *harness.Node) *harness.STOMPClient {
	return harness.DialSTOMP(t, n.STOMP, "login", "ann", "passcode", password)
}

// fillBridge uses up one publisher's share of the link's queue, and stores a message that has come from another site.
func fillBridge(t *testing.T, n *harness.Node) {
	ann := dialAnn(t, n)
	for range linkShare {
		ann.Must(t, "SEND", "waiting", "destination", "/topic/up.1", "persistent", "true")
	}

	addUser(t, n, "depot", "--rule", "bridge", "--rule", "queue all bridged")
	depot := harness.StartNode(t, "--data", t.TempDir(), "--set", "bridge.site=far-depot", "--set", fmt.Sprintf(
		`bridge.remotes=[{name: shop, urls: ["amqp://%s"], user: depot, password_file: %q, links: [{name: q, direction: out, queue: bridged}]}]`,
		n.AMQP, secretFile(t, password)))
	harness.DialSTOMP(t, depot.STOMP).Must(t, "SEND", "parcel", "destination", "/queue/bridged", "persistent", "true")
	awaitMessages(t, n, "bridged", 1)
	depot.Stop()
}

func verifyBridge(t *testing.T, n *harness.Node) {
	equal(t, strings.Count(harness.CLI(t, n, "queue", "peek", linkQueue, "-o", "json"), `"body":"waiting"`), linkShare)
	contains(t, fmt.Sprint(dialAnn(t, n).Do("SEND", "", "destination", "/topic/up.1", "persistent", "true")), "Queue is full")
	harness.DialSTOMP(t, n.STOMP).Must(t, "SEND", "", "destination", "/topic/up.1", "persistent", "true") // other users have room

	contains(t, harness.CLI(t, n, "queue", "export", "bridged"), "far-depot")
	receive(t, harness.DialSQS(t, n), "bridged", 10, "parcel")
}

func regionalTopic(region string) string { return "arn:aws:sns:" + region + ":000000000000:regional" }

// fillRegions creates a topic in one region and publishes from another. The envelopes share one stored body.
func fillRegions(t *testing.T, n *harness.Node) {
	sqs := harness.DialSQS(t, n)
	sns := sqs.SNS()
	sns.Host = "sns.eu-west-1.localhost.localstack.cloud"
	check(t, sns.CreateTopic("regional"))
	for _, queue := range fanOutQueues() {
		sqs.CreateQueue(t, "sns-"+queue, nil)
		_, err := sns.Call("Subscribe", "TopicArn", regionalTopic("eu-west-1"), "Protocol", "sqs", "Endpoint", harness.QueueARN+"sns-"+queue)
		check(t, err)
	}
	_, err := sqs.SNS().Publish("regional", sharedBody())
	check(t, err)
}

func verifyRegions(t *testing.T, n *harness.Node) {
	harness.CLI(t, n, "topic", "pub", "sns/regional", sharedBody())
	sqs, links := harness.DialSQS(t, n), map[string]bool{}
	for _, queue := range fanOutQueues() {
		got, err := sqs.Receive(queueURL("sns-"+queue), 10, 0)
		if err != nil || len(got) != 2 {
			t.Fatalf("got the notifications %.80v, %v; want two", got, err)
		}
		for i, region := range []string{"us-east-1", "eu-west-1"} {
			var envelope struct{ TopicArn, Message, UnsubscribeURL string }
			check(t, json.Unmarshal([]byte(got[i].Body), &envelope))
			equal(t, envelope.TopicArn, regionalTopic(region))
			equal(t, envelope.Message, sharedBody())
			links[envelope.UnsubscribeURL] = true
		}
	}
	equal(t, len(links), 2*len(fanOutQueues()))
}
