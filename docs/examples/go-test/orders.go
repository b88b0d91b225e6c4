// Package orders is an example of application code that is tested against an embedded broker.
package orders

import (
	"context"

	"github.com/aws/aws-sdk-go-v2/aws"
	"github.com/aws/aws-sdk-go-v2/service/sqs"
)

// Publisher sends the events of orders to a FIFO queue.
type Publisher struct {
	Client   *sqs.Client
	QueueURL string
}

// Publish sends an event, such as "paid". Repeating the call within five minutes has no effect.
func (p Publisher) Publish(ctx context.Context, order, event string) error {
	_, err := p.Client.SendMessage(ctx, &sqs.SendMessageInput{
		QueueUrl:               &p.QueueURL,
		MessageBody:            aws.String(order + " " + event),
		MessageGroupId:         &order,
		MessageDeduplicationId: aws.String(order + "/" + event),
	})
	return err
}
