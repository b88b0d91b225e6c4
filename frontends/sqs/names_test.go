package sqs

import (
	"fmt"
	"io"
	"net/http"
	"slices"
	"strings"
	"testing"

	"github.com/aws/aws-sdk-go-v2/aws"
	sdk "github.com/aws/aws-sdk-go-v2/service/sqs"
	"github.com/aws/aws-sdk-go-v2/service/sqs/types"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/core/access"
	"github.com/leasemq/broker/core/match"
	"github.com/leasemq/broker/core/settings"
	"github.com/leasemq/broker/core/usertest"
	"github.com/leasemq/broker/frontends/frontendtest"
)

func declare(t *testing.T, e *core.Engine, name string, kind settings.QueueKind) {
	t.Helper()
	owner := e.Client(core.Principal{Broker: true, OwnedPrefixes: []string{"mqtt/"}})
	if _, _, err := owner.Declare(t.Context(), name, settings.DefaultQueueConfig(kind)); err != nil {
		t.Fatal(err)
	}
}

// deadLetterAndRedrive sends a message to a queue, lets it reach the dead-letter queue, and moves it back.
func deadLetterAndRedrive(t *testing.T, c *sdk.Client, send *sdk.SendMessageInput, target string) {
	t.Helper()
	ctx, url := t.Context(), send.QueueUrl
	must[*sdk.SetQueueAttributesOutput](t)(c.SetQueueAttributes(ctx, &sdk.SetQueueAttributesInput{QueueUrl: url, Attributes: map[string]string{
		"VisibilityTimeout": "0", "RedrivePolicy": fmt.Sprintf(`{"deadLetterTargetArn":%q,"maxReceiveCount":1}`, target),
	}}))
	must[*sdk.SendMessageOutput](t)(c.SendMessage(ctx, send))
	receive := func() int {
		return len(must[*sdk.ReceiveMessageOutput](t)(c.ReceiveMessage(ctx, &sdk.ReceiveMessageInput{QueueUrl: url})).Messages)
	}
	if first, second := receive(), receive(); first != 1 || second != 0 {
		t.Fatalf("two receives from %s returned %d and %d messages, want 1 and 0", *url, first, second)
	}
	must[*sdk.StartMessageMoveTaskOutput](t)(c.StartMessageMoveTask(ctx, &sdk.StartMessageMoveTaskInput{SourceArn: &target}))
	if task := newestTask(t, c, target, "COMPLETED", "FAILED"); task.ApproximateNumberOfMessagesMoved != 1 || receive() != 1 {
		t.Fatalf("the message did not return from %s: %+v", target, task)
	}
}

func TestEveryOrdinaryQueueIsUsable(t *testing.T) {
	ctx := t.Context()
	e := frontendtest.NewEngine(t, func(o *core.Options) { o.ReservedQueuePrefixes = []string{"mqtt/"} })
	names := []string{"..", "ActiveMQ.DLQ", "a/000000000000/b", "a/b", `é 100%2F:<&"+?#>`, strings.Repeat("\\", 256), "standard.fifo"}
	for _, name := range append(names, "mqtt/hidden", "dead: a/b") {
		declare(t, e, name, settings.KindStandard)
	}
	c := newSDKForEngine(t, e, Config{})
	want := map[string]bool{*createSDK(t, c, "plain", nil): true}
	urlOf := func(name string) *string {
		return must[*sdk.GetQueueUrlOutput](t)(c.GetQueueUrl(ctx, &sdk.GetQueueUrlInput{QueueName: &name})).QueueUrl
	}
	want[*urlOf("dead: a/b")] = true
	for _, name := range names {
		url := must[*sdk.CreateQueueOutput](t)(c.CreateQueue(ctx, &sdk.CreateQueueInput{QueueName: &name})).QueueUrl
		want[*url] = true
		if *url != *urlOf(name) {
			t.Errorf("CreateQueue and GetQueueUrl return different URLs for %q", name)
		}
		deadLetterAndRedrive(t, c, &sdk.SendMessageInput{QueueUrl: url, MessageBody: aws.String("m")}, testARN+"dead: a/b")
		// The Query protocol can name the queue in the request's path.
		response := must[*http.Response](t)(http.Get(*url + "?Action=GetQueueAttributes&AttributeName.1=RedrivePolicy"))
		if body, _ := io.ReadAll(response.Body); response.Body.Close() != nil || !strings.Contains(string(body), "dead: a/b") {
			t.Errorf("GET %s returned %s", *url, body)
		}
	}
	for pages := sdk.NewListQueuesPaginator(c, &sdk.ListQueuesInput{MaxResults: aws.Int32(1)}); pages.HasMorePages(); {
		for _, url := range must[*sdk.ListQueuesOutput](t)(pages.NextPage(ctx)).QueueUrls {
			if !want[url] {
				t.Errorf("ListQueues returned %s twice or unexpectedly", url)
			}
			delete(want, url)
		}
	}
	if len(want) > 0 {
		t.Errorf("ListQueues omitted %v", want)
	}
	_, err := c.GetQueueUrl(ctx, &sdk.GetQueueUrlInput{QueueName: aws.String("mqtt/hidden")})
	wantCode(t, err, codeNoQueue)
	_, err = c.CreateQueue(ctx, &sdk.CreateQueueInput{QueueName: aws.String("new.name")})
	wantCode(t, err, "InvalidParameterValue")
}

func TestKindOfAQueueDoesNotDependOnItsName(t *testing.T) {
	ctx, e := t.Context(), frontendtest.NewEngine(t)
	c := newSDKForEngine(t, e, Config{})
	for name, kind := range map[string]settings.QueueKind{"jobs": settings.KindFIFO, "jobs.fifo": settings.KindStandard} {
		declare(t, e, name, kind)
		fifo, create := kind == settings.KindFIFO, &sdk.CreateQueueInput{QueueName: &name}
		send := &sdk.SendMessageInput{MessageBody: aws.String("m"), MessageGroupId: aws.String("g")}
		if fifo {
			create.Attributes, send.MessageDeduplicationId = map[string]string{"FifoQueue": "true"}, aws.String("1")
		}
		send.QueueUrl = must[*sdk.CreateQueueOutput](t)(c.CreateQueue(ctx, create)).QueueUrl
		must[*sdk.SendMessageOutput](t)(c.SendMessage(ctx, send))
		got := must[*sdk.ReceiveMessageOutput](t)(c.ReceiveMessage(ctx, &sdk.ReceiveMessageInput{
			QueueUrl: send.QueueUrl, MessageSystemAttributeNames: []types.MessageSystemAttributeName{"All"},
		})).Messages
		if len(got) != 1 || (got[0].Attributes["SequenceNumber"] != "") != fifo {
			t.Errorf("received %+v from %s, want one message that has a sequence number only in a FIFO queue", got, name)
		}
	}
}

func TestVirtualTopicQueueNeedsThePermissionToSubscribe(t *testing.T) {
	policy := must[*access.Policy](t)(access.Parse(strings.NewReader("queue all *\ntopic read VirtualTopic/open")))
	e := frontendtest.NewEngine(t, func(o *core.Options) {
		usertest.Of(o).Access, o.VirtualTopics = func() *access.Policy { return policy }, []match.VirtualTopic{match.DefaultVirtualTopic()}
	})
	c := newSDKForEngine(t, e, Config{})
	receive := func(name string) error {
		declare(t, e, name, settings.KindStandard)
		_, err := c.ReceiveMessage(t.Context(), &sdk.ReceiveMessageInput{QueueUrl: &name})
		return err
	}
	if err := receive("Consumer.A.VirtualTopic.open"); err != nil {
		t.Error(err)
	}
	wantCode(t, receive("Consumer.A.VirtualTopic.secret"), "AccessDenied")
}

func TestElasticMQValidation(t *testing.T) {
	ctx, c := t.Context(), newSDK(t, Config{Validation: "elasticmq", Region: "elasticmq", Account: "queue"})
	createSDK(t, c, "dead", nil)
	createSDK(t, c, "dead.fifo", map[string]string{"FifoQueue": "true"})
	for i, target := range []string{testARN + "dead", "arn:aws:sqs:eu-west-1:123:dead.fifo", "dead", "dead.fifo"} {
		send := &sdk.SendMessageInput{MessageBody: aws.String("m")}
		name, attributes := fmt.Sprint("q", i), map[string]string{"FifoQueue": "false", "ContentBasedDeduplication": "true", "Color": "red"}
		if !strings.HasSuffix(target, fifoSuffix) {
			name, attributes["FifoQueue"], send.MessageGroupId = name+fifoSuffix, "true", aws.String("g")
		}
		createSDK(t, c, name, attributes)
		send.QueueUrl = aws.String("http://localhost:9324/123456789012/" + name)
		deadLetterAndRedrive(t, c, send, target)
	}

	createSDK(t, c, "slow", map[string]string{"DelaySeconds": "3600", "MessageRetentionPeriod": "99999999"})
	url := createSDK(t, c, "dead", map[string]string{"MessageRetentionPeriod": "60"})
	must[*sdk.TagQueueOutput](t)(c.TagQueue(ctx, &sdk.TagQueueInput{QueueUrl: url, Tags: map[string]string{"aws:stack": "a,b"}}))
	must[*sdk.GetQueueAttributesOutput](t)(c.GetQueueAttributes(ctx, &sdk.GetQueueAttributesInput{QueueUrl: url, AttributeNames: []types.QueueAttributeName{"Color"}}))
	must[*sdk.SendMessageBatchOutput](t)(c.SendMessageBatch(ctx, &sdk.SendMessageBatchInput{QueueUrl: url, Entries: []types.SendMessageBatchRequestEntry{{
		Id: aws.String("a:1"), MessageBody: aws.String("m"),
		MessageAttributes: map[string]types.MessageAttributeValue{"AWS.my name": {DataType: aws.String("String"), StringValue: aws.String("v")}},
	}}}))
	must[*sdk.StartMessageMoveTaskOutput](t)(c.StartMessageMoveTask(ctx, &sdk.StartMessageMoveTaskInput{SourceArn: aws.String("dead"), DestinationArn: aws.String("dead.fifo")}))
	newestTask(t, c, "dead", "COMPLETED")
	got := must[*sdk.ReceiveMessageOutput](t)(c.ReceiveMessage(ctx, &sdk.ReceiveMessageInput{
		QueueUrl: aws.String("dead.fifo"), MessageAttributeNames: []string{"All"}, MaxNumberOfMessages: 100, WaitTimeSeconds: 30,
	})).Messages
	if !slices.ContainsFunc(got, func(m types.Message) bool { return aws.ToString(m.MessageAttributes["AWS.my name"].StringValue) == "v" }) {
		t.Errorf("received %+v, want the message with its attribute", got)
	}
}
