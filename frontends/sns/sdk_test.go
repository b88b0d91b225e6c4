package sns

import (
	"encoding/json"
	"errors"
	"strings"
	"testing"

	"github.com/aws/aws-sdk-go-v2/aws"
	"github.com/aws/aws-sdk-go-v2/credentials"
	awssns "github.com/aws/aws-sdk-go-v2/service/sns"
	"github.com/aws/aws-sdk-go-v2/service/sns/types"
	awssqs "github.com/aws/aws-sdk-go-v2/service/sqs"
	"github.com/aws/aws-sdk-go-v2/service/sts"
)

func must[T any](v T, err error) T {
	if err != nil {
		panic(err)
	}
	return v
}

func startForSDK(t *testing.T) (*broker, aws.Config) {
	b := (&broker{users: []string{"ann"}}).start(t)
	return b, aws.Config{Region: "us-east-1", BaseEndpoint: &b.url, Credentials: credentials.NewStaticCredentialsProvider("ann", secret, "")}
}

func TestSDKGetsItsIdentity(t *testing.T) {
	b, config := startForSDK(t)
	got := must(sts.NewFromConfig(config).GetCallerIdentity(t.Context(), nil))
	b.equal("identity", []string{*got.Account, *got.Arn, *got.UserId}, "[000000000000 arn:aws:iam::000000000000:user/ann ann]")
}

func TestSDKManagesTopics(t *testing.T) {
	b, config := startForSDK(t)
	c, ctx := awssns.NewFromConfig(config), t.Context()
	create := &awssns.CreateTopicInput{Name: new("t"), Attributes: map[string]string{"DisplayName": "<a>"}, Tags: []types.Tag{{Key: new("a"), Value: new("1")}}}
	arn := must(c.CreateTopic(ctx, create)).TopicArn
	b.equal("ARN of a topic that exists", *must(c.CreateTopic(ctx, create)).TopicArn, topicARN+"t")
	b.equal("listed ARN", *must(c.ListTopics(ctx, nil)).Topics[0].TopicArn, *arn)

	must(c.SetTopicAttributes(ctx, &awssns.SetTopicAttributesInput{TopicArn: arn, AttributeName: new("SignatureVersion"), AttributeValue: new("2")}))
	for _, label := range []string{"kept", "removed"} {
		must(c.AddPermission(ctx, &awssns.AddPermissionInput{TopicArn: arn, Label: &label, AWSAccountId: []string{"111111111111"}, ActionName: []string{"Publish"}}))
	}
	must(c.RemovePermission(ctx, &awssns.RemovePermissionInput{TopicArn: arn, Label: new("removed")}))
	got := must(c.GetTopicAttributes(ctx, &awssns.GetTopicAttributesInput{TopicArn: arn})).Attributes
	var policy struct{ Statement []struct{ Sid string } }
	b.ok(json.Unmarshal([]byte(got["Policy"]), &policy))
	b.equal("attributes", []any{got["DisplayName"], got["SignatureVersion"], policy.Statement}, "[<a> 2 [{__default_statement_ID} {kept}]]")

	must(c.TagResource(ctx, &awssns.TagResourceInput{ResourceArn: arn, Tags: []types.Tag{{Key: new("b"), Value: new("2")}}}))
	must(c.UntagResource(ctx, &awssns.UntagResourceInput{ResourceArn: arn, TagKeys: []string{"a"}}))
	b.equal("tags", toJSON(must(c.ListTagsForResource(ctx, &awssns.ListTagsForResourceInput{ResourceArn: arn})).Tags), `[{"Key":"b","Value":"2"}]`)

	must(c.PutDataProtectionPolicy(ctx, &awssns.PutDataProtectionPolicyInput{ResourceArn: arn, DataProtectionPolicy: new(`{"Name":"p"}`)}))
	b.equal("policy", *must(c.GetDataProtectionPolicy(ctx, &awssns.GetDataProtectionPolicyInput{ResourceArn: arn})).DataProtectionPolicy, `{"Name":"p"}`)

	for range 2 {
		must(c.DeleteTopic(ctx, &awssns.DeleteTopicInput{TopicArn: arn}))
	}
	if _, err := c.GetTopicAttributes(ctx, &awssns.GetTopicAttributesInput{TopicArn: arn}); !errors.As(err, new(*types.NotFoundException)) {
		t.Errorf("got %v for a deleted topic, want NotFoundException", err)
	}
}

func TestSDKFansOutToAQueue(t *testing.T) {
	b, config := startForSDK(t)
	c, queues, ctx := awssns.NewFromConfig(config), awssqs.NewFromConfig(config), t.Context()
	topic := must(c.CreateTopic(ctx, &awssns.CreateTopicInput{Name: new("t")})).TopicArn
	queue := must(queues.CreateQueue(ctx, &awssqs.CreateQueueInput{QueueName: new("q")})).QueueUrl
	subscribe := &awssns.SubscribeInput{TopicArn: topic, Protocol: new("sqs"), Endpoint: new(queueARN + "q")}
	sub := must(c.Subscribe(ctx, subscribe)).SubscriptionArn
	must(c.SetSubscriptionAttributes(ctx, &awssns.SetSubscriptionAttributesInput{SubscriptionArn: sub, AttributeName: new(attrRaw), AttributeValue: new("true")}))
	b.equal("ARN of a subscription that exists", *must(c.Subscribe(ctx, subscribe)).SubscriptionArn, *sub)
	got := must(c.GetSubscriptionAttributes(ctx, &awssns.GetSubscriptionAttributesInput{SubscriptionArn: sub})).Attributes
	b.equal("attributes", []string{got[attrRaw], got["PendingConfirmation"], got["TopicArn"]}, []string{"true", "false", *topic})
	b.equal("listed ARN", *must(c.ListSubscriptionsByTopic(ctx, &awssns.ListSubscriptionsByTopicInput{TopicArn: topic})).Subscriptions[0].SubscriptionArn, *sub)

	must(c.Publish(ctx, &awssns.PublishInput{
		TargetArn: topic, Message: new("a"), Subject: new("not delivered raw"),
		MessageAttributes: map[string]types.MessageAttributeValue{"bin": {DataType: new("Binary"), BinaryValue: []byte{0, 255}}},
	}))
	sent := must(c.PublishBatch(ctx, &awssns.PublishBatchInput{TopicArn: topic, PublishBatchRequestEntries: []types.PublishBatchRequestEntry{
		{Id: new("1"), Message: new("b")}, {Id: new("2"), Message: new("c")},
	}}))
	b.equal("successful and failed entries", []int{len(sent.Successful), len(sent.Failed)}, "[2 0]")
	for range 2 {
		must(c.Unsubscribe(ctx, &awssns.UnsubscribeInput{SubscriptionArn: sub}))
	}
	must(c.Publish(ctx, &awssns.PublishInput{TopicArn: topic, Message: new("late")}))
	b.equal("subscriptions", len(must(c.ListSubscriptions(ctx, nil)).Subscriptions), 0)

	var bodies strings.Builder
	messages := must(queues.ReceiveMessage(ctx, &awssqs.ReceiveMessageInput{QueueUrl: queue, MaxNumberOfMessages: 10, MessageAttributeNames: []string{"All"}})).Messages
	for _, m := range messages {
		bodies.WriteString(*m.Body)
	}
	b.equal("bodies", bodies.String(), "abc")
	b.equal("attributes", []any{len(messages[0].MessageAttributes), messages[0].MessageAttributes["bin"].BinaryValue}, "[1 [0 255]]")
}
