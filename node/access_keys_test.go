package node_test

import (
	"net/url"
	"os"
	"path/filepath"
	"testing"

	"github.com/leasemq/broker"
	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/frontends/sqs"
	"github.com/leasemq/broker/internal/definitions"
	"github.com/leasemq/broker/internal/testing/tier"
	internal "github.com/leasemq/broker/node"
)

func userKeyOp(id, user string) definitions.Op {
	return definitions.Put(definitions.KindAccessKey, id, definitions.NewAccessKey(id, user, "secret"))
}

// callWithKey sends a query that is signed with a key from userKeyOp.
func callWithKey(t *testing.T, n *broker.Node, want int, id, action string) {
	t.Helper()
	postAWS(t, n, want, "/?Action="+action, "", "Key", id+":secret")
}

func TestAKeyActsAsItsUser(t *testing.T) {
	n := run(t, broker.Configure(func(c *sqs.Config) {
		c.AccessKeys = []sqs.AccessKey{{ID: "filed", User: "ann", Secret: "secret"}}
	}))
	applyOps(t, n, userKeyOp("bob", "ann"), rulesOp("user:ann", "queue all a*"), rulesOp("user:bob", "queue all b*"),
		definitions.Put(definitions.KindQuota, "ann", definitions.Quota{Queues: new(int64(2))}))
	callWithKey(t, n, 403, "bob", "CreateQueue&QueueName=b1")
	callWithKey(t, n, 200, "filed", "CreateQueue&QueueName=a1")
	callWithKey(t, n, 200, "bob", "CreateQueue&QueueName=a2")
	callWithKey(t, n, 403, "bob", "CreateQueue&QueueName=a3") // over the quota

	applyOps(t, n, userKeyOp("bob", "bob"))
	callWithKey(t, n, 403, "bob", "PurgeQueue&QueueUrl=/000000000000/a1")
	applyOps(t, n, disableOp("ann"))
	callWithKey(t, n, 403, "filed", "ListQueues")
	callWithKey(t, n, 200, "bob", "CreateQueue&QueueName=b1")
}

func removeKeyOp(id string) definitions.Op { return definitions.Remove(definitions.KindAccessKey, id) }

func TestRevokingAKeyEndsOnlyItsLongPolls(t *testing.T) {
	for name, revoke := range map[string]definitions.Op{"removed": removeKeyOp("k1"), "moved": userKeyOp("k1", "bob")} {
		t.Run(name, func(t *testing.T) {
			n := run(t, broker.Set("queues", "{k1: {}, k2: {}}"))
			applyOps(t, n, userKeyOp("k1", "ann"), userKeyOp("k2", "ann"))
			poll := func(id string, want int) <-chan struct{} {
				done := make(chan struct{})
				go func() {
					defer close(done)
					callWithKey(t, n, want, id, "ReceiveMessage&WaitTimeSeconds=20&QueueUrl=/000000000000/"+id)
				}()
				awaitAdmin(t, n, "/api/v1/queues/"+id+"/consumers", 200, `"user":"ann"`)
				return done
			}
			callWithKey(t, n, 200, "k2", "ListQueues") // the first poll reuses this connection
			first := poll("k1", 403)
			second := poll("k2", 200)
			applyOps(t, n, revoke)
			<-first
			callWithKey(t, n, 200, "k2", "SendMessage&MessageBody=x&QueueUrl=/000000000000/k2")
			<-second
		})
	}
}

// subscribeWithKey subscribes the queue billing to the topic events.
func subscribeWithKey(t *testing.T, n *broker.Node, id string) {
	t.Helper()
	callWithKey(t, n, 200, id, "CreateQueue&QueueName=billing")
	callWithKey(t, n, 200, id, "CreateTopic&Version=2010-03-31&Name=events")
	callWithKey(t, n, 200, id, "Subscribe&Version=2010-03-31&Protocol=sqs&TopicArn="+topicPrefix+"events"+
		"&Endpoint=arn:aws:sqs:us-east-1:000000000000:billing")
}

const publishEvent = "Publish&Version=2010-03-31&Message=x&TopicArn=" + topicPrefix + "events"

func TestSubscriptionsAndRedrivePoliciesOutliveTheirKey(t *testing.T) {
	n := run(t, broker.Set("queues", "{dead: {}}"))
	applyOps(t, n, userOp(t, "other", ""), userKeyOp("k1", "ann"), userKeyOp("k2", "ann"))
	subscribeWithKey(t, n, "k1")
	policy := url.QueryEscape(`{"maxReceiveCount":1,"deadLetterTargetArn":"arn:aws:sqs:us-east-1:000000000000:dead"}`)
	const queue = "&QueueUrl=/000000000000/billing"
	callWithKey(t, n, 200, "k1", "SetQueueAttributes&Attribute.1.Name=RedrivePolicy&Attribute.1.Value="+policy+queue)
	applyOps(t, n, removeKeyOp("k1"))
	callWithKey(t, n, 200, "k2", publishEvent)
	wantDepths(t, n, "billing=1 dead=0")
	for range 2 {
		callWithKey(t, n, 200, "k2", "ReceiveMessage&VisibilityTimeout=0"+queue)
	}
	awaitAdmin(t, n, "/api/v1/queues/dead/messages", 200, "billing")
}

func TestAUserExistsWhileItHasAKeyEvenAnUnreadableOne(t *testing.T) {
	dir := t.TempDir()
	n := run(t, broker.Data(dir))
	applyOps(t, n, userOp(t, "ann", ""), userKeyOp("k1", "ann"))
	subscribeWithKey(t, n, "k1")
	applyOps(t, n, definitions.Remove(definitions.KindUser, "ann"))
	noError(t, n.Close())
	noError(t, os.Remove(filepath.Join(dir, definitions.KeyFile)))

	n = run(t, broker.Data(dir))
	applyOps(t, n, userKeyOp("sender", ""))
	callWithKey(t, n, 403, "k1", publishEvent)
	awaitAdmin(t, n, "/api/v1/access-keys", 200, `"id":"k1","user":"ann"`)
	callWithKey(t, n, 200, "sender", publishEvent)
	wantDepths(t, n, "billing=1")

	applyOps(t, n, removeKeyOp("k1"))
	callWithKey(t, n, 200, "sender", publishEvent)
	wantDepths(t, n, "billing=1")

	applyOps(t, n, userKeyOp("k1", "ann")) // the broker cannot tell this secret from the one that it could not read
	callWithKey(t, n, 200, "sender", publishEvent)
	wantDepths(t, n, "billing=2")
}

func TestReusedNameIsAdmittedOnceItsFormerWorkCanBeStopped(t *testing.T) {
	tier.Integration(t)
	t.Parallel()
	n := run(t)
	applyOps(t, n, userOp(t, "ann", "p"), userOp(t, "other", ""))
	stompAs(t, n, "ann", "").exchange("SEND\ndestination:/topic/t\nAMQ_SCHEDULED_DELAY:600000\nreceipt:r\n\n\x00", "RECEIPT").Close()
	applyOps(t, n, definitions.Remove(definitions.KindUser, "ann"))

	(*internal.Node)(n).SetLogFull(core.ErrDiskFull)
	applyOps(t, n, userOp(t, "ann", "new"))
	applyOps(t, n, definitions.Remove(definitions.KindUser, "other")) // another change does not fail
	if login(t, n.Addr("stomp"), "ann", "new") == "" {
		t.Error("the new user was admitted while the former one's message was still due")
	}
	(*internal.Node)(n).SetLogFull(nil)
	eventually(t, "the new user is admitted", func() bool { return login(t, n.Addr("stomp"), "ann", "new") == "" })
}

func TestSubscriptionsStopWithTheLastKeyOfTheirUser(t *testing.T) {
	for name, revoke := range map[string]definitions.Op{"removed": removeKeyOp("k1"), "moved": userKeyOp("k1", "bob")} {
		t.Run(name, func(t *testing.T) {
			dir := t.TempDir()
			n := run(t, broker.Data(dir))
			applyOps(t, n, userKeyOp("k1", "ann"), userKeyOp("sender", ""))
			subscribeWithKey(t, n, "k1")
			callWithKey(t, n, 200, "sender", publishEvent)
			applyOps(t, n, revoke)
			callWithKey(t, n, 200, "sender", publishEvent)
			noError(t, n.Close())
			n = run(t, broker.Data(dir))
			callWithKey(t, n, 200, "sender", publishEvent)
			wantDepths(t, n, "billing=1")
		})
	}
}
