package main

import (
	"context"
	"fmt"
	"log"
	"strconv"
	"strings"
	"time"

	"github.com/aws/aws-sdk-go-v2/aws"
	"github.com/aws/aws-sdk-go-v2/service/sqs"
	"github.com/aws/aws-sdk-go-v2/service/sqs/types"
)

const targetTemperature = 20

// A worker responds to each reading with a command for its device.
type worker struct {
	client                   *sqs.Client
	readingsURL, commandsURL string
}

// run processes readings until ctx ends. A reading that fails returns to the queue after its visibility timeout.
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
		QueueUrl:              &w.readingsURL,
		WaitTimeSeconds:       20,
		MessageAttributeNames: []string{"mqtt.topic"},
	})
	if err != nil || len(received.Messages) == 0 {
		return err
	}
	m := received.Messages[0]
	if err := w.respond(ctx, aws.ToString(m.MessageAttributes["mqtt.topic"].StringValue), *m.Body); err != nil {
		return err
	}
	_, err = w.client.DeleteMessage(ctx, &sqs.DeleteMessageInput{QueueUrl: &w.readingsURL, ReceiptHandle: m.ReceiptHandle})
	return err
}

func (w worker) respond(ctx context.Context, topic, reading string) error {
	device := strings.TrimSuffix(strings.TrimPrefix(topic, "devices/"), "/up")
	temperature, err := strconv.ParseFloat(reading, 64)
	if err != nil || device == "" {
		log.Printf("skipping invalid reading %q on topic %q", reading, topic)
		return nil // a retry would not help
	}
	fmt.Printf("worker: %s reports %.1f\n", device, temperature)

	command := "heating off"
	if temperature < targetTemperature {
		command = "heating on"
	}
	_, err = w.client.SendMessage(ctx, &sqs.SendMessageInput{
		QueueUrl:    &w.commandsURL,
		MessageBody: &command,
		// The attribute replaces {device} in the queue's publish_topic.
		MessageAttributes: map[string]types.MessageAttributeValue{
			"device": {DataType: aws.String("String"), StringValue: &device},
		},
	})
	return err
}
