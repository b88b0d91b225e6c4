package sqs

import (
	"fmt"
	"slices"
	"strings"
	"testing"

	"github.com/aws/aws-sdk-go-v2/aws"
	sdk "github.com/aws/aws-sdk-go-v2/service/sqs"
	"github.com/aws/aws-sdk-go-v2/service/sqs/types"

	"github.com/leasemq/broker/cluster/router/routertest"
	"github.com/leasemq/broker/configs"
	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/core/settings"
	"github.com/leasemq/broker/frontends/admin/queuesettings"
	"github.com/leasemq/broker/frontends/frontendtest"
	"github.com/leasemq/broker/internal/testing/tier"
)

// newShards starts three shards, with a policy that places every queue on the given ones.
func newShards(t *testing.T, shards ...int) *routertest.Cluster {
	t.Helper()
	policy := configs.Policy{Match: ">", Queue: configs.Queue{Shards: &configs.ShardSet{List: shards}}}
	policies := must[settings.Policies](t)(queuesettings.CompilePolicies([]configs.Policy{policy}, nil))
	return routertest.New(t, 3, func(o *core.Options) { o.Policies = policies })
}

// newSDKEngine returns the engine for an SDK test. Within TestSDKThroughAnotherShard, that engine stores no messages and
// is not the home shard.
func newSDKEngine(t *testing.T) *core.Engine {
	if strings.HasPrefix(t.Name(), "TestSDKThroughAnotherShard/") {
		return newShards(t, 2).Shard(1).Engine
	}
	return frontendtest.NewEngine(t)
}

func TestSDKThroughAnotherShard(t *testing.T) {
	for name, test := range map[string]func(*testing.T){
		"Queues": TestSDKQueues, "Messages": TestSDKMessages, "Batches": TestSDKBatches, "TypedErrors": TestSDKTypedErrors,
		"CancelledPoll": TestSDKCancelledPollLosesNothing, "Tags": TestSDKTags, "Permissions": TestSDKPermissions,
		"DeadLetterSources": TestSDKDeadLetterSources, "Peeks": TestSDKPeeks, "MoveTasks": TestSDKMoveTasks,
	} {
		t.Run(name, test)
	}
}

func TestConformanceThroughAnotherShard(t *testing.T) {
	tier.Integration(t)
	suite := conformanceSuite()
	suite.Shards = routertest.EntryAndOwner
	suite.Run(t)
}

func TestLostShardFailsOnlyItsBatchEntries(t *testing.T) {
	ctx, shards := t.Context(), newShards(t, 1, 2)
	c := newSDKForEngine(t, shards.Shard(0).Engine, Config{})
	attributes := map[string]string{"FifoQueue": "true", "ContentBasedDeduplication": "true"}
	_, err := c.CreateQueue(ctx, &sdk.CreateQueueInput{QueueName: aws.String("q.fifo"), Attributes: attributes})
	wantCode(t, err, "InvalidParameterValue") // a partitioned queue must deduplicate by group
	attributes["DeduplicationScope"] = "messageGroup"
	url := createSDK(t, c, "q.fifo", attributes)
	placement, groups := must[core.Queue](t)(shards.Client(0).Queue(ctx, "q.fifo")).Placement, map[int]string{}
	for i := 0; len(groups) < 2; i++ {
		groups[placement.ShardOf(fmt.Sprint(i))] = fmt.Sprint(i)
	}
	// send sends six messages that alternate between the shards. The body and the ID of each start with its shard.
	send := func(first int) *sdk.SendMessageBatchOutput {
		in := &sdk.SendMessageBatchInput{QueueUrl: url}
		for i := first; i < first+6; i++ {
			id := aws.String(fmt.Sprintf("%d-%02d", 1+i%2, i))
			in.Entries = append(in.Entries, types.SendMessageBatchRequestEntry{Id: id, MessageBody: id, MessageGroupId: aws.String(groups[1+i%2])})
		}
		return must[*sdk.SendMessageBatchOutput](t)(c.SendMessageBatch(ctx, in))
	}
	wantShard2Failed := func(failed []types.BatchResultErrorEntry) {
		t.Helper()
		if len(failed) != 3 || slices.ContainsFunc(failed, func(e types.BatchResultErrorEntry) bool {
			return (*e.Id)[0] != '2' || *e.Code != "ServiceUnavailable" || e.SenderFault
		}) {
			t.Errorf("got the failures %+v, want ServiceUnavailable for the three entries of shard 2", failed)
		}
	}

	sent := map[string]string{}
	for _, e := range send(0).Successful {
		sent[*e.Id] = *e.MessageId
	}
	var received []string
	remove := &sdk.DeleteMessageBatchInput{QueueUrl: url}
	for len(received) < 6 && len(sent) == 6 {
		in := &sdk.ReceiveMessageInput{QueueUrl: url, MaxNumberOfMessages: 10, WaitTimeSeconds: 20}
		for _, m := range must[*sdk.ReceiveMessageOutput](t)(c.ReceiveMessage(ctx, in)).Messages {
			received = append(received, *m.Body)
			if *m.MessageId != sent[*m.Body] {
				t.Errorf("message %s has the ID %s, but its entry reported %s", *m.Body, *m.MessageId, sent[*m.Body])
			}
			remove.Entries = append(remove.Entries, types.DeleteMessageBatchRequestEntry{Id: m.Body, ReceiptHandle: m.ReceiptHandle})
		}
	}
	slices.SortStableFunc(received, func(a, b string) int { return strings.Compare(a[:1], b[:1]) })
	if want := []string{"1-00", "1-02", "1-04", "2-01", "2-03", "2-05"}; !slices.Equal(received, want) {
		t.Fatalf("received %v, want %v", received, want)
	}

	shards.Stop(2)
	shards.AwaitLink(0, 2, false)
	wantShard2Failed(send(6).Failed)
	wantShard2Failed(must[*sdk.DeleteMessageBatchOutput](t)(c.DeleteMessageBatch(ctx, remove)).Failed)
	if stats := must[core.QueueStats](t)(shards.Client(1).Local().Stats(ctx, "q.fifo")); stats.Messages != 3 {
		t.Errorf("shard 1 has %d messages, want the 3 of the second batch", stats.Messages)
	}
	_, err = c.SendMessage(ctx, &sdk.SendMessageInput{QueueUrl: url, MessageBody: aws.String("x"), MessageGroupId: aws.String(groups[2])})
	wantCode(t, err, "ServiceUnavailable")

	shards.Network.DropFrames(0, 1, 1, true)
	_, err = c.SendMessage(ctx, &sdk.SendMessageInput{QueueUrl: url, MessageBody: aws.String("x"), MessageGroupId: aws.String(groups[1])})
	wantCode(t, err, "InternalFailure")
}

func TestRedriveCountsAndPurgeCoverAllPartitions(t *testing.T) {
	ctx, shards := t.Context(), newShards(t, 1, 2)
	c := newSDKForEngine(t, shards.Shard(1).Engine, Config{})
	get := func(url *string, name types.QueueAttributeName) (string, error) {
		out, err := c.GetQueueAttributes(ctx, &sdk.GetQueueAttributesInput{QueueUrl: url, AttributeNames: []types.QueueAttributeName{name}})
		if err != nil {
			return "", err
		}
		return out.Attributes[string(name)], nil
	}
	dead := createSDK(t, c, "dead", nil)
	source := must[string](t)(get(dead, "QueueArn"))
	url := createSDK(t, c, "q", map[string]string{"RedrivePolicy": fmt.Sprintf(`{"deadLetterTargetArn":%q,"maxReceiveCount":1}`, source)})
	for _, shard := range []int{1, 2} {
		must[[]core.Published](t)(shards.Client(shard).Publish(ctx, "dead", slices.Repeat([]core.Message{{Body: []byte("x")}}, 100), nil))
	}
	if got := must[string](t)(get(dead, "ApproximateNumberOfMessages")); got != "200" {
		t.Errorf("counted %s messages, want 200", got)
	}
	task := must[*sdk.StartMessageMoveTaskOutput](t)(c.StartMessageMoveTask(ctx, &sdk.StartMessageMoveTaskInput{
		SourceArn: &source, DestinationArn: new(must[string](t)(get(url, "QueueArn"))), MaxNumberOfMessagesPerSecond: aws.Int32(2),
	}))
	listed := must[*sdk.ListMessageMoveTasksOutput](t)(c.ListMessageMoveTasks(ctx, &sdk.ListMessageMoveTasksInput{SourceArn: &source}))
	if got := aws.ToString(listed.Results[0].TaskHandle); got != *task.TaskHandle {
		t.Errorf("listed the handle %q, want %q", got, *task.TaskHandle)
	}
	must[*sdk.CancelMessageMoveTaskOutput](t)(c.CancelMessageMoveTask(ctx, &sdk.CancelMessageMoveTaskInput{TaskHandle: task.TaskHandle}))
	must[*sdk.PurgeQueueOutput](t)(c.PurgeQueue(ctx, &sdk.PurgeQueueInput{QueueUrl: dead}))
	if got := must[string](t)(get(dead, "ApproximateNumberOfMessages")); got != "0" {
		t.Errorf("counted %s messages after the purge", got)
	}

	shards.Stop(2)
	must[string](t)(get(dead, "VisibilityTimeout"))
	_, err := get(dead, "ApproximateNumberOfMessages")
	wantCode(t, err, "ServiceUnavailable")
}
