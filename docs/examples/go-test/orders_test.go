package orders

import (
	"log/slog"
	"slices"
	"testing"

	"github.com/aws/aws-sdk-go-v2/aws"
	"github.com/aws/aws-sdk-go-v2/credentials"
	"github.com/aws/aws-sdk-go-v2/service/sqs"

	"github.com/leasemq/broker"
)

func TestEventsKeepTheirOrder(t *testing.T) {
	t.Parallel()
	p := newPublisher(t)
	for _, event := range []string{"placed", "paid", "shipped"} {
		if err := p.Publish(t.Context(), "42", event); err != nil {
			t.Fatal(err)
		}
	}
	expectMessages(t, p, "42 placed", "42 paid", "42 shipped")
}

func TestRepeatedEventIsSentOnce(t *testing.T) {
	t.Parallel()
	p := newPublisher(t)
	for range 2 {
		if err := p.Publish(t.Context(), "42", "paid"); err != nil {
			t.Fatal(err)
		}
	}
	expectMessages(t, p, "42 paid")
}

// newPublisher starts a broker for one test, in memory and on free ports, and creates a queue on it.
func newPublisher(t *testing.T) Publisher {
	t.Helper()
	log := slog.New(slog.NewTextHandler(t.Output(), &slog.HandlerOptions{Level: slog.LevelWarn}))
	node, err := broker.Run(t.Context(), broker.WithFrontends("sqs"), broker.WithLogger(log))
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { node.Close() })

	client := sqs.New(sqs.Options{
		BaseEndpoint: aws.String("http://" + node.Addr("sqs")),
		Region:       "us-east-1",
		Credentials:  credentials.NewStaticCredentialsProvider("x", "x", ""),
	})
	queue, err := client.CreateQueue(t.Context(), &sqs.CreateQueueInput{
		QueueName:  aws.String("orders.fifo"),
		Attributes: map[string]string{"FifoQueue": "true"},
	})
	if err != nil {
		t.Fatal(err)
	}
	return Publisher{Client: client, QueueURL: *queue.QueueUrl}
}

func expectMessages(t *testing.T, p Publisher, want ...string) {
	t.Helper()
	received, err := p.Client.ReceiveMessage(t.Context(), &sqs.ReceiveMessageInput{QueueUrl: &p.QueueURL, MaxNumberOfMessages: 10})
	if err != nil {
		t.Fatal(err)
	}
	var got []string
	for _, m := range received.Messages {
		got = append(got, *m.Body)
	}
	if !slices.Equal(got, want) {
		t.Errorf("received %q, want %q", got, want)
	}
}
