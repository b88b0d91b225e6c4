package main

import (
	"context"
	"fmt"
	"log"
	"strconv"
	"time"

	"github.com/aws/aws-sdk-go-v2/service/sqs"
	"github.com/aws/aws-sdk-go-v2/service/sqs/types"
)

// A worker passes each message of a queue to handle, and retries those that fail.
type worker struct {
	client   *sqs.Client
	queueURL *string
	handle   func(body string, attempt int) error
}

// run processes messages until ctx ends. It continues after errors, such as those during a restart of the broker.
func (w worker) run(ctx context.Context) {
	for ctx.Err() == nil {
		if err := w.processNext(ctx); err != nil && ctx.Err() == nil {
			log.Print(err)
			time.Sleep(time.Second)
		}
	}
}

func (w worker) processNext(ctx context.Context) error {
	received, err := w.client.ReceiveMessage(ctx, &sqs.ReceiveMessageInput{
		QueueUrl:                    w.queueURL,
		WaitTimeSeconds:             20, // long polling
		MessageSystemAttributeNames: []types.MessageSystemAttributeName{"ApproximateReceiveCount"},
	})
	if err != nil || len(received.Messages) == 0 {
		return err
	}
	m := received.Messages[0]
	attempt, err := strconv.Atoi(m.Attributes["ApproximateReceiveCount"])
	if err != nil {
		return err
	}

	if err := w.handle(*m.Body, attempt); err != nil {
		fmt.Printf("%s: attempt %d failed: %v\n", *m.Body, attempt, err)
		_, err = w.client.ChangeMessageVisibility(ctx, &sqs.ChangeMessageVisibilityInput{
			QueueUrl:          w.queueURL,
			ReceiptHandle:     m.ReceiptHandle,
			VisibilityTimeout: 1 << min(attempt-1, 8), // 1, 2, 4, ... 256 seconds
		})
		return err
	}
	fmt.Printf("%s: done on attempt %d\n", *m.Body, attempt)
	_, err = w.client.DeleteMessage(ctx, &sqs.DeleteMessageInput{QueueUrl: w.queueURL, ReceiptHandle: m.ReceiptHandle})
	return err
}
