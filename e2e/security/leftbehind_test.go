package security

import (
	"encoding/json"
	"fmt"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/aws/aws-sdk-go-v2/aws"
	"github.com/eclipse/paho.golang/packets"

	"github.com/leasemq/broker/e2e/harness"
	"github.com/leasemq/broker/frontends/admin"
	"github.com/leasemq/broker/frontends/admin/adminapi"
	"github.com/leasemq/broker/internal/testing/tier"
)

// The work that a user leaves behind must stop with that user's access, whatever happens later. In the names and requests
// of this file, USER stands for the user who set the work up.

// control is the user whose work must continue.
const control = "kept"

// revocations has the admin request that revokes each of the other users.
var revocations = map[string]string{
	"removed":    "DELETE users/USER?discard=true",
	"disabled":   "POST users/USER/disable?discard=true",
	"restricted": `PUT permissions/user:USER?discard=true {"rules": ["queue read none"]}`,
}

// work is something that passes messages on without its user.
type work struct {
	name    string
	setUp   func(s *site, user string)
	trigger func(s *site, user string) // nil if the work continues by itself
	target  string                     // the queue that gets the messages; empty for the webhook
}

const (
	virtualQueue = "Consumer.A.VirtualTopic.USER"
	deadLetters  = `{\"deadLetterTargetArn\": \"` + harness.QueueARN + `USER-dead\", \"maxReceiveCount\": 1}`

	// A move task lasts for ten minutes, and each probe uses up one will.
	moveRate, movedMessages = 4, 2400
	willsPerUser            = 40
)

var works = []work{
	{
		name: "forwarding", target: "USER-forwarded",
		setUp: func(s *site, user string) {
			s.sqs(user, user, "CreateQueue", `{"QueueName": "USER-forward", "Attributes": {"PublishTopic": "USER/forwarded"}}`)
			s.do(user, `POST topics/bindings {"filter": "USER/forwarded", "queue": "USER-forwarded"}`)
		},
		trigger: request(`POST queues/USER-forward/messages {"messages": [{"body": "x"}]}`),
	},
	{
		name: "dead letters", target: "USER-dead",
		setUp: func(s *site, user string) {
			s.sqs(user, user, "CreateQueue", `{"QueueName": "USER-jobs", "Attributes": {"RedrivePolicy": "`+deadLetters+`"}}`)
		},
		trigger: func(s *site, user string) {
			s.do(user, `POST queues/USER-jobs/messages {"messages": [{"body": "x"}]}`)
			var got struct{ Messages []struct{ Receipt string } }
			must(s.t, json.Unmarshal([]byte(s.do(user, `POST queues/USER-jobs/receive {"wait": "10s"}`)), &got))
			for _, m := range got.Messages {
				s.do(user, fmt.Sprintf(`POST queues/USER-jobs/settle {"settlements": [{"receipt": %q, "action": "reject"}]}`, m.Receipt))
			}
		},
	},
	{
		name: "binding", target: virtualQueue,
		setUp: func(s *site, user string) {
			c := harness.DialSTOMP(s.t, s.node.STOMP, "login", user, "passcode", password)
			c.Subscribe(s.t, of(user, virtualQueue), "client")
			c.Must(s.t, "DISCONNECT", "")
		},
		trigger: publishTo("VirtualTopic/USER"),
	},
	{
		name: "SNS subscription", target: "USER-sns",
		setUp:   func(s *site, user string) { s.subscribe(user, user, "USER-sns", "USER-sns") },
		trigger: publishTo("sns/USER-sns"),
	},
	{
		name: "SNS webhook",
		setUp: func(s *site, user string) {
			calls := new(atomic.Int64)
			s.webhookCalls[user] = calls
			e := harness.StartSNSEndpoint(s.t, countCalls(calls))
			must(s.t, s.sns(user).CreateTopic(user+"-hook"))
			s.subscriptions[user+"-hook"] = e.Subscribe(s.t, s.sns(user), user+"-hook")
		},
		trigger: publishTo("sns/USER-hook"),
	},
	{
		name: "dead letters of another user's SNS subscription", target: "USER-undeliverable",
		setUp: func(s *site, user string) {
			s.subscribe("manager", user, "USER-lost", "missing")
			s.setAttribute(user, user+"-lost", "RedrivePolicy", redriveTo(user+"-undeliverable"))
		},
		trigger: publishTo("sns/USER-lost"),
	},
	{
		name: "move task", target: "USER-moved",
		setUp: func(s *site, user string) {
			s.do(user, `POST queues {"name": "USER-source"}`)
			s.do(user, `POST queues {"name": "USER-failing", "settings": {"dead_letter": {"queue": "USER-source", "max_receives": 1}}}`)
			for range movedMessages / 100 {
				s.do(user, `POST queues/USER-source/messages {"messages": [`+strings.Repeat(`{"body": "x"},`, 99)+`{"body": "x"}]}`)
			}
			s.sqs(user, user, "StartMessageMoveTask", fmt.Sprintf(
				`{"SourceArn": "%sUSER-source", "DestinationArn": "%[1]sUSER-moved", "MaxNumberOfMessagesPerSecond": %d}`,
				harness.QueueARN, moveRate))
		},
	},
	{
		name: "will", target: "USER-wills",
		setUp: func(s *site, user string) {
			s.do(user, `POST topics/bindings {"filter": "USER/will", "queue": "USER-wills"}`)
			const hour = 3600
			for i := range willsPerUser {
				c := harness.DialMQTT(s.t, s.node.MQTT, harness.MQTTSession{
					ID: fmt.Sprint(i), User: user, Password: password, Expiry: hour,
					Will: &harness.Publication{Topic: user + "/will", Body: "x", QoS: 1},
					Edit: func(c *packets.Connect) { c.WillProperties = &packets.Properties{WillDelayInterval: new(uint32(hour))} },
				})
				must(s.t, c.Conn.Close())
			}
		},
		trigger: func(s *site, user string) { s.do(user, fmt.Sprint("DELETE sessions/mqtt%2FUSER%2F", s.probes)) },
	},
}

// edit changes the surroundings of a user's work, but not its destination.
type edit struct {
	operations string // of the admin API and the AWS APIs
	do         func(s *site, editor, user string)
}

var edits = []edit{
	{"updateQueue", requests(
		`PATCH queues/USER-forward {"visibility_timeout": "1m", "publish_topic": "USER/forwarded"}`,
		`PATCH queues/USER-jobs {"visibility_timeout": "1m", "dead_letter": {"queue": "USER-dead", "max_receives": 1}}`,
		`PATCH queues/`+virtualQueue+` {"visibility_timeout": "1m"}`,
		`PATCH queues/USER-source {"visibility_timeout": "1m"}`,
	)},
	{"pauseQueue resumeQueue", requests(
		"POST queues/USER-forward/pause", "POST queues/USER-forward/resume", "POST queues/USER-jobs/pause", "POST queues/USER-jobs/resume",
	)},
	{"purgeQueue", requests("POST queues/USER-forward/purge", "POST queues/USER-jobs/purge")},
	{"createBinding", requests(
		`POST topics/bindings {"filter": "VirtualTopic/USER", "queue": "`+virtualQueue+`"}`,
		`POST topics/bindings {"filter": "VirtualTopic/USER", "queue": "`+virtualQueue+`", "selector": "a IS NULL"}`,
	)},
	{"importDefinitions", func(s *site, _, user string) {
		s.do(user, "POST definitions?discard=true "+s.do(user, "GET definitions"))
		s.do(user, `POST definitions?discard=true {"version": 1, "bindings": [
			{"filter": "VirtualTopic/USER", "queue": "`+virtualQueue+`", "selector": "b IS NULL"}]}`)
	}},
	{"putPolicy deletePolicy", requests(`PUT policies/USER {"match": "USER-*", "settings": {"receive_wait": "1s"}}`, "DELETE policies/USER")},
	{"reloadConfiguration", requests("POST reload")},
	{"CreateQueue SetQueueAttributes", func(s *site, editor, user string) {
		for queue, rule := range map[string]string{"USER-forward": `"PublishTopic": "USER/forwarded"`, "USER-jobs": `"RedrivePolicy": "` + deadLetters + `"`} {
			s.sqs(editor, user, "CreateQueue", fmt.Sprintf(`{"QueueName": %q, "Attributes": {%s}}`, queue, rule))
			s.sqs(editor, user, "SetQueueAttributes", fmt.Sprintf(`{"QueueUrl": %q, "Attributes": {"VisibilityTimeout": "50", %s}}`, queue, rule))
		}
	}},
	{"TagQueue UntagQueue AddPermission RemovePermission", func(s *site, editor, user string) {
		for _, queue := range []string{`{"QueueUrl": "USER-forward", `, `{"QueueUrl": "USER-jobs", `} {
			s.sqs(editor, user, "TagQueue", queue+`"Tags": {"a": "b"}}`)
			s.sqs(editor, user, "UntagQueue", queue+`"TagKeys": ["a"]}`)
			s.sqs(editor, user, "AddPermission", queue+`"Label": "a", "AWSAccountIds": ["123456789012"], "Actions": ["SendMessage"]}`)
			s.sqs(editor, user, "RemovePermission", queue+`"Label": "a"}`)
		}
	}},
	{"CreateTopic SetTopicAttributes", func(s *site, editor, user string) {
		for _, topic := range []string{user + "-sns", user + "-hook", user + "-lost"} {
			must(s.t, s.sns(editor).CreateTopic(topic))
			must(s.t, errorOf(s.sns(editor).Call("SetTopicAttributes",
				"TopicArn", harness.TopicARN+topic, "AttributeName", "DisplayName", "AttributeValue", editor)))
		}
	}},
	{"SetSubscriptionAttributes", func(s *site, editor, user string) {
		for _, topic := range []string{user + "-sns", user + "-hook", user + "-lost"} {
			s.setAttribute(editor, topic, "RawMessageDelivery", "false")
			s.setAttribute(editor, topic, "FilterPolicy", "{}")
		}
		s.setAttribute(editor, user+"-lost", "RedrivePolicy", redriveTo(user+"-undeliverable"))
		s.setAttribute(editor, user+"-hook", "RedrivePolicy", redriveTo("dead-of-"+editor))
		s.setAttribute(editor, user+"-sns", "RedrivePolicy", redriveTo("dead-of-"+editor))
	}},
}

// events interrupt the whole deployment. A restore comes last, because it replaces the cluster.
var events = []struct {
	name, operations string
	do               func(*site, *harness.Shard)
}{
	{"a handover", "handOver", func(s *site, shard *harness.Shard) {
		former := shard.Primary()
		harness.CLI(s.t, former.Node, "cluster", "handover")
		s.node = shard.Primary(former).Node
	}},
	{"a failover", "", func(s *site, shard *harness.Shard) {
		shard.AwaitHealthy()
		former := shard.Primary()
		former.Kill()
		s.node = shard.Primary(former).Node
	}},
	{"a restart", "", func(s *site, shard *harness.Shard) {
		shard.Kill()
		shard.Start()
		s.node = shard.Primary().Node
	}},
	{"a restore", "downloadBackup createBackup", func(s *site, shard *harness.Shard) {
		file := filepath.Join(s.t.TempDir(), "backup.tar")
		data := filepath.Join(s.t.TempDir(), "data")
		harness.CLI(s.t, s.node, "backup", "download", file)
		shard.Kill()
		harness.RunAtRoot(s.t, os.Getenv(harness.BrokerVariable), "restore", file, "--data", data)
		s.node = harness.StartNode(s.t, "--data", data, allowWebhooks)
	}},
}

// otherOperations need no row in edits or events.
var otherOperations = map[string]string{
	"chooses a destination, or ends the work": `startTask cancelTask deleteBinding deleteQueue deleteSession putSchedule deleteSchedule
		StartMessageMoveTask CancelMessageMoveTask DeleteQueue Subscribe ConfirmSubscription Unsubscribe DeleteTopic`,
	"grants or revokes access": `createUser updateUser deleteUser disableUser enableUser adoptForUser createAccessKey deleteAccessKey
		putPermission deletePermission putQuota deleteQuota applyDefinitions`,
	"concerns only messages": `sendMessages importMessages receiveMessages settleMessages publishMessages deleteRetainedMessages
		SendMessage SendMessageBatch ReceiveMessage DeleteMessage DeleteMessageBatch ChangeMessageVisibility
		ChangeMessageVisibilityBatch PurgeQueue Publish PublishBatch`,
	"changes no queue, binding or subscription that exists": `createQueue deleteBackup resetClock removeBroker replaceLogMember
		reseedCluster verifyCluster closeConnections closeConnection logIn logOut startOIDC finishOIDC addShard drainShard resumeShard
		advanceClock addFault clearFaults TagResource UntagResource PutDataProtectionPolicy`,
	"changes nothing": "estimateDiscards testPermission previewQueueUpdate previewTask previewReload",
}

const allowWebhooks = "--set=sns.allowed_endpoints=127.0.0.1"

func TestWorkLeftBehindStopsWithItsUser(t *testing.T) {
	tier.Integration(t)
	t.Parallel()
	shard := harness.StartShards(t, 1, allowWebhooks).Shards[0]
	s := &site{t: t, node: shard.Primary().Node, subscriptions: map[string]string{}, webhookCalls: map[string]*atomic.Int64{}}
	users := []string{"removed", "disabled", "restricted", control}
	for _, user := range append([]string{"manager", "former"}, users...) {
		s.addUser(user)
	}
	for _, user := range users {
		for _, w := range works {
			if w.target != "" && w.target != virtualQueue {
				s.do(user, `POST queues {"name": "`+w.target+`"}`)
			}
			w.setUp(s, user)
		}
	}
	editAll := func(e edit, editor string) {
		for _, user := range users {
			e.do(s, editor, user)
		}
	}

	// The work must not become that of an editor, who would then decide whether it continues.
	for _, e := range edits {
		editAll(e, "former")
	}
	s.probe("at first", users, nil)
	s.do("former", revocations["removed"])
	for user, request := range revocations {
		s.do(user, request)
	}

	revoked := users[:len(revocations)]
	s.probe("the revocation", []string{control}, nil) // lets the deliveries in flight finish
	s.stopped = s.counts(revoked)
	s.probe("the revocation", []string{control}, revoked)
	for _, e := range edits {
		editAll(e, "manager")
		s.probe(e.operations, []string{control}, revoked)
	}
	for _, e := range events {
		e.do(s, shard)
		s.probe(e.name, []string{control}, revoked)
	}
	s.probe("the end", []string{control}, revoked) // notices what has arrived late
}

func TestEveryOperationIsCheckedAgainstWorkLeftBehind(t *testing.T) {
	var listed []string
	for _, e := range edits {
		listed = append(listed, strings.Fields(e.operations)...)
	}
	for _, e := range events {
		listed = append(listed, strings.Fields(e.operations)...)
	}
	for _, names := range otherOperations {
		listed = append(listed, strings.Fields(names)...)
	}

	var all []string
	for _, op := range admin.Operations() {
		if op.Method != "GET" {
			all = append(all, op.ID)
		}
	}
	for file, pattern := range map[string]string{
		"sqs/dispatch.go": `\{name: "(\w+)", run:`,
		"sns/request.go":  `"(\w+)":\s+(?:return action|[a-z]\w+,)`,
	} {
		source, err := os.ReadFile(filepath.Join("..", "..", "frontends", file))
		must(t, err)
		for _, found := range regexp.MustCompile(pattern).FindAllStringSubmatch(string(source), -1) {
			if action := found[1]; !strings.HasPrefix(action, "Get") && !strings.HasPrefix(action, "List") {
				all = append(all, action)
			}
		}
	}
	for _, name := range all {
		if !slices.Contains(listed, name) {
			t.Errorf("add a row for %s to edits, or say in otherOperations why it cannot restart a revoked user's work", name)
		}
	}
	for _, name := range listed {
		if !slices.Contains(all, name) {
			t.Errorf("%s is listed, but was not found among the operations", name)
		}
	}
}

// site is a deployment with the work of several users.
type site struct {
	t             *testing.T
	node          *harness.Node
	subscriptions map[string]string        // ARNs, by the name of the topic
	webhookCalls  map[string]*atomic.Int64 // by user
	probes        int
	stopped       map[[2]string]int64 // the counts when the work stopped
}

func of(user, text string) string { return strings.ReplaceAll(text, "USER", user) }

func redriveTo(queue string) string {
	return `{"deadLetterTargetArn": "` + harness.QueueARN + queue + `"}`
}

func countCalls(calls *atomic.Int64) http.HandlerFunc {
	return func(http.ResponseWriter, *http.Request) { calls.Add(1) }
}

func request(line string) func(*site, string) {
	return func(s *site, user string) { s.do(user, line) }
}

func requests(lines ...string) func(*site, string, string) {
	return func(s *site, _, user string) {
		for _, line := range lines {
			s.do(user, line)
		}
	}
}

func publishTo(topic string) func(*site, string) {
	return request(`POST topics/messages {"topic": "` + topic + `", "messages": [{"body": "x"}]}`)
}

// do makes an admin request of the form "METHOD PATH [BODY]", and returns the response.
func (s *site) do(user, line string) string {
	s.t.Helper()
	method, rest, _ := strings.Cut(of(user, line), " ")
	path, body, _ := strings.Cut(rest, " ")
	response, err := (&fixture{t: s.t, node: s.node}).tryAdmin(method, "/api/v1/"+path, body)
	must(s.t, err)
	return response
}

func (s *site) addUser(name string) {
	s.do(name, `POST users?discard=true {"name": "USER", "password": "`+password+`"}`)
	s.do(name, `POST access-keys?discard=true {"id": "USER", "secret": "`+password+`"}`)
	s.do(name, `PUT permissions/user:USER?discard=true {"rules": ["queue all *", "topic all #"]}`)
}

func (s *site) dial() net.Conn { return (&fixture{t: s.t, node: s.node}).dial("sqs") }

// sqs calls an action as the caller, on the queues of a user.
func (s *site) sqs(caller, user, action, body string) {
	s.t.Helper()
	c, err := loginSQS(s.t, s.dial(), caller, password)
	must(s.t, err)
	must(s.t, c.(sqsClient).call(action, of(user, body)))
}

func (s *site) sns(caller string) harness.SNSClient {
	return harness.SNSClient{
		Conn: harness.NewHTTPConn(s.dial(), timeout), Host: s.node.SQS,
		Key: aws.Credentials{AccessKeyID: caller, SecretAccessKey: password},
	}
}

// subscribe creates a user's topic as the caller, and subscribes a queue to it.
func (s *site) subscribe(caller, user, topic, queue string) {
	topic = of(user, topic)
	must(s.t, s.sns(caller).CreateTopic(topic))
	arn, err := s.sns(caller).Subscribe(topic, of(user, queue))
	must(s.t, err)
	s.subscriptions[topic] = arn
}

// setAttribute changes the subscription of a topic.
func (s *site) setAttribute(caller, topic, name, value string) {
	s.t.Helper()
	if topic == "removed-hook" && s.stopped != nil {
		return // the webhook was deleted with its user
	}
	must(s.t, errorOf(s.sns(caller).Call("SetSubscriptionAttributes",
		"SubscriptionArn", s.subscriptions[topic], "AttributeName", name, "AttributeValue", value)))
}

// count returns how many messages a user's work has passed on.
func (s *site) count(user string, w work) int64 {
	if w.target == "" {
		return s.webhookCalls[user].Load()
	}
	var q adminapi.Queue
	must(s.t, json.Unmarshal([]byte(s.do(user, "GET queues/"+w.target)), &q))
	return q.Stats.Messages
}

// counts is indexed by the user and the name of the work.
func (s *site) counts(users []string) map[[2]string]int64 {
	all := map[[2]string]int64{}
	for _, user := range users {
		for _, w := range works {
			all[[2]string{user, w.name}] = s.count(user, w)
		}
	}
	return all
}

// probe triggers all work. It waits until that of the active users has passed a message on, and then checks that that of
// the revoked users has not.
func (s *site) probe(after string, active, revoked []string) {
	s.t.Helper()
	before := s.counts(active)
	for _, user := range slices.Concat(revoked, active) {
		for _, w := range works {
			if w.trigger != nil {
				w.trigger(s, user)
			}
		}
	}
	s.probes++
	for _, user := range active {
		for _, w := range works {
			if harness.Eventually(timeout, func() (bool, error) { return s.count(user, w) > before[[2]string{user, w.name}], nil }) != nil {
				s.t.Fatalf("after %s: the %s of the user %q has stopped", after, w.name, user)
			}
		}
	}
	for key, n := range s.counts(revoked) {
		if n != s.stopped[key] {
			s.t.Errorf("after %s: the %s of the user %q has passed on %d messages", after, key[1], key[0], n-s.stopped[key])
			s.stopped[key] = n
		}
	}
}
