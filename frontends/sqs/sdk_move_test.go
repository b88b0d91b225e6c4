package sqs

import (
	"errors"
	"testing"
	"time"

	"github.com/aws/aws-sdk-go-v2/aws"
	sdk "github.com/aws/aws-sdk-go-v2/service/sqs"
	"github.com/aws/aws-sdk-go-v2/service/sqs/types"

	"github.com/leasemq/broker/core"
)

const testARN = "arn:aws:sqs:us-east-1:000000000000:"

// newestTask waits until the source queue's newest move task is in one of the given states, and returns the
// task.
func newestTask(t *testing.T, c *sdk.Client, source string, states ...string) types.ListMessageMoveTasksResultEntry {
	t.Helper()
	for deadline := time.Now().Add(time.Minute); ; time.Sleep(10 * time.Millisecond) {
		out := must[*sdk.ListMessageMoveTasksOutput](t)(c.ListMessageMoveTasks(t.Context(), &sdk.ListMessageMoveTasksInput{SourceArn: &source}))
		if len(out.Results) != 1 {
			t.Fatalf("ListMessageMoveTasks returned %d tasks, want only the newest", len(out.Results))
		}
		for _, s := range states {
			if aws.ToString(out.Results[0].Status) == s {
				return out.Results[0]
			}
		}
		if time.Now().After(deadline) {
			t.Fatalf("timed out with the move task in state %s, want one of %v", *out.Results[0].Status, states)
		}
	}
}

// The AWS SDK must decode the responses and errors of all three move task actions.
func TestSDKMoveTasks(t *testing.T) {
	ctx := t.Context()
	c := newSDK(t, Config{})
	dlq := createSDK(t, c, "dlq", nil)
	q := createSDK(t, c, "q", map[string]string{
		"VisibilityTimeout": "0",
		"RedrivePolicy":     `{"deadLetterTargetArn":"` + testARN + `dlq","maxReceiveCount":1}`,
	})
	for _, body := range []string{"a", "b", "c"} {
		must[*sdk.SendMessageOutput](t)(c.SendMessage(ctx, &sdk.SendMessageInput{QueueUrl: q, MessageBody: &body}))
	}
	for range 2 { // the second receive dead-letters the messages
		must[*sdk.ReceiveMessageOutput](t)(c.ReceiveMessage(ctx, &sdk.ReceiveMessageInput{QueueUrl: q, MaxNumberOfMessages: 10}))
	}
	source := testARN + "dlq"
	slow := &sdk.StartMessageMoveTaskInput{SourceArn: &source, DestinationArn: aws.String(testARN + "q"), MaxNumberOfMessagesPerSecond: aws.Int32(1)}
	started := must[*sdk.StartMessageMoveTaskOutput](t)(c.StartMessageMoveTask(ctx, slow))
	running := newestTask(t, c, source, "RUNNING")
	if *running.TaskHandle != *started.TaskHandle || *running.DestinationArn != testARN+"q" || *running.MaxNumberOfMessagesPerSecond != 1 ||
		*running.ApproximateNumberOfMessagesToMove != 3 || time.Since(time.UnixMilli(running.StartedTimestamp)).Abs() > time.Minute {
		t.Errorf("the running move task is listed as %+v, which does not match the task that was started", running)
	}
	if _, err := c.StartMessageMoveTask(ctx, slow); err == nil {
		t.Error("a second task started for the same source")
	}
	must[*sdk.CancelMessageMoveTaskOutput](t)(c.CancelMessageMoveTask(ctx, &sdk.CancelMessageMoveTaskInput{TaskHandle: started.TaskHandle}))
	cancelled := newestTask(t, c, source, "CANCELLED")
	if cancelled.TaskHandle != nil || cancelled.ApproximateNumberOfMessagesMoved > 2 {
		t.Errorf("the canceled move task is %+v, want no handle and at most 2 moved messages", cancelled)
	}
	_, err := c.CancelMessageMoveTask(ctx, &sdk.CancelMessageMoveTaskInput{TaskHandle: started.TaskHandle})
	var none *types.ResourceNotFoundException
	if !errors.As(err, &none) || none.ErrorMessage() != "Task does not exist." {
		t.Errorf("canceling the task again returned %v, want \"Task does not exist.\"", err)
	}
	must[*sdk.StartMessageMoveTaskOutput](t)(c.StartMessageMoveTask(ctx, &sdk.StartMessageMoveTaskInput{SourceArn: &source}))
	done := newestTask(t, c, source, "COMPLETED", "FAILED")
	if *done.Status != "COMPLETED" || done.DestinationArn != nil || cancelled.ApproximateNumberOfMessagesMoved+done.ApproximateNumberOfMessagesMoved != 3 {
		t.Errorf("the second move task is %+v, and the canceled first task moved %d messages; want the second task COMPLETED without a destination, and the two tasks to have moved 3 messages in total", done, cancelled.ApproximateNumberOfMessagesMoved)
	}
	for url, want := range map[*string]string{q: "3", dlq: "0"} {
		got := must[*sdk.GetQueueAttributesOutput](t)(c.GetQueueAttributes(ctx, &sdk.GetQueueAttributesInput{
			QueueUrl: url, AttributeNames: []types.QueueAttributeName{types.QueueAttributeNameApproximateNumberOfMessages},
		})).Attributes["ApproximateNumberOfMessages"]
		if got != want {
			t.Errorf("%s holds %s messages, want %s", *url, got, want)
		}
	}
}

func TestTaskIDsAreUUIDs(t *testing.T) {
	for _, want := range []core.Seq{1, 1<<48 - 1, 1 << 48, 1<<64 - 1} {
		s := taskID(want)
		if got, ok := parseTaskID(s); got != want || !ok || len(s) != 36 {
			t.Errorf("task ID %d did not survive a round trip: formatted as %s, parsed as %d (ok=%t)", want, s, got, ok)
		}
	}
}
