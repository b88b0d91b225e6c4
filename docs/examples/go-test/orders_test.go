package orders

import (
	"errors"
	"flag"
	"log/slog"
	"slices"
	"strconv"
	"testing"
	"time"

	"github.com/aws/aws-sdk-go-v2/aws"
	"github.com/aws/aws-sdk-go-v2/aws/retry"
	"github.com/aws/aws-sdk-go-v2/credentials"
	"github.com/aws/aws-sdk-go-v2/service/sqs"

	"github.com/leasemq/broker"
	"github.com/leasemq/broker/core/fault"
)

var seeds = flag.Int("seeds", 3, "number of seeds for TestEventsSurviveChaos")

func TestEventsKeepTheirOrder(t *testing.T) {
	t.Parallel()
	p, _ := newPublisher(t)
	publish(t, p, "placed", "paid", "shipped")
	expectMessages(t, p, "42 placed", "42 paid", "42 shipped")
}

func TestRepeatedEventIsSentOnce(t *testing.T) {
	t.Parallel()
	p, _ := newPublisher(t)
	publish(t, p, "paid", "paid")
	expectMessages(t, p, "42 paid")
}

func TestEventIsSentAgainAfterFiveMinutes(t *testing.T) {
	t.Parallel()
	p, node := newPublisher(t)
	publish(t, p, "paid")
	if err := node.Advance(5*time.Minute + time.Second); err != nil {
		t.Fatal(err)
	}
	publish(t, p, "paid")
	expectMessages(t, p, "42 paid", "42 paid")
}

func TestLostResponseCausesNoDuplicate(t *testing.T) {
	t.Parallel()
	p, node := newPublisher(t)
	if err := node.AddFault(fault.Rule{Kind: fault.LoseResponse, Queue: "orders.fifo", Count: 1}); err != nil {
		t.Fatal(err)
	}
	publish(t, p, "paid") // the SDK sends it twice
	expectMessages(t, p, "42 paid")
}

// One seed can miss a bug, so this test tries several.
func TestEventsSurviveChaos(t *testing.T) {
	t.Parallel()
	for i := range *seeds {
		seed := strconv.Itoa(i + 1)
		t.Run("seed "+seed, func(t *testing.T) {
			t.Parallel()
			p, _ := newPublisher(t, broker.Set("chaos", seed))
			publish(t, p, "placed", "paid", "shipped")
			expectMessages(t, p, "42 placed", "42 paid", "42 shipped")
		})
	}
}

// newPublisher starts a broker for one test, in memory and on free ports, and creates a queue on it.
func newPublisher(t *testing.T, options ...broker.Option) (Publisher, *broker.Node) {
	t.Helper()
	log := slog.New(slog.NewTextHandler(t.Output(), &slog.HandlerOptions{Level: slog.LevelWarn}))
	options = append(options, broker.TestControls(), broker.WithFrontends("sqs"), broker.WithLogger(log))
	node, err := broker.Run(t.Context(), options...)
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
	return Publisher{Client: client, QueueURL: *queue.QueueUrl}, node
}

// publish sends events of order 42. Like a real caller, it tries again if the SDK gives up on a temporary error.
func publish(t *testing.T, p Publisher, events ...string) {
	t.Helper()
	for len(events) > 0 {
		err := p.Publish(t.Context(), "42", events[0])
		if _, temporary := errors.AsType[*retry.MaxAttemptsError](err); temporary {
			continue
		}
		if err != nil {
			t.Fatal(err)
		}
		events = events[1:]
	}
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
