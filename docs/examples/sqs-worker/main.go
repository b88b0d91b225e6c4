// Command sqs-worker shows an SQS worker with retries and a dead-letter queue.
package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"log"
	"log/slog"
	"sync"

	"github.com/aws/aws-sdk-go-v2/aws"
	"github.com/aws/aws-sdk-go-v2/aws/retry"
	"github.com/aws/aws-sdk-go-v2/credentials"
	"github.com/aws/aws-sdk-go-v2/service/sqs"
	"github.com/aws/aws-sdk-go-v2/service/sqs/types"

	"github.com/leasemq/broker"
)

func main() {
	chaos := flag.String("chaos", "0", "`seed` for duplicates, reordering and failed sends; 0 means none")
	flag.Parse()
	slog.SetLogLoggerLevel(slog.LevelError) // keep the broker quiet
	if err := run(context.Background(), *chaos); err != nil {
		log.Fatal(err)
	}
}

func run(ctx context.Context, chaos string) error {
	node, err := broker.Run(ctx, broker.TestControls(), broker.Set("chaos", chaos))
	if err != nil {
		return err
	}
	defer node.Close()

	client := sqs.New(sqs.Options{
		BaseEndpoint: aws.String("http://" + node.Addr("sqs")),
		Region:       "us-east-1",
		Credentials:  credentials.NewStaticCredentialsProvider("x", "x", ""),
	})
	ordersURL, deadURL, err := createQueues(ctx, client)
	if err != nil {
		return err
	}
	for _, order := range []string{"order-1", "order-2", "order-3"} {
		if err := send(ctx, client, ordersURL, order); err != nil {
			return err
		}
	}

	var workers sync.WaitGroup
	defer workers.Wait()
	ctx, stop := context.WithCancel(ctx)
	defer stop()
	workers.Go(func() { worker{client: client, queueURL: ordersURL, handle: payments{}.charge}.run(ctx) })

	for {
		dead, err := client.ReceiveMessage(ctx, &sqs.ReceiveMessageInput{QueueUrl: deadURL, WaitTimeSeconds: 20})
		if err != nil {
			return err
		}
		if len(dead.Messages) > 0 {
			fmt.Println("dead letter:", *dead.Messages[0].Body)
			return nil
		}
	}
}

// send keeps trying after the SDK has given up on a temporary error. Any retry can store the order twice.
func send(ctx context.Context, client *sqs.Client, queueURL *string, order string) error {
	for {
		_, err := client.SendMessage(ctx, &sqs.SendMessageInput{QueueUrl: queueURL, MessageBody: &order})
		if _, temporary := errors.AsType[*retry.MaxAttemptsError](err); !temporary {
			return err
		}
		log.Print(err)
	}
}

// payments records which orders have been charged. It stands for your database.
type payments map[string]bool

// charge stands for your application's work, which must be safe to repeat.
func (p payments) charge(order string, attempt int) error {
	switch {
	case p[order]:
		return nil // a duplicate
	case order == "order-2" && attempt == 1:
		return errors.New("payment service unavailable")
	case order == "order-3":
		return errors.New("card declined")
	}
	p[order] = true
	fmt.Printf("%s: charged\n", order)
	return nil
}

// createQueues creates the queue "orders", whose messages move to "orders-dead" after three attempts.
func createQueues(ctx context.Context, client *sqs.Client) (ordersURL, deadURL *string, err error) {
	dead, err := client.CreateQueue(ctx, &sqs.CreateQueueInput{QueueName: aws.String("orders-dead")})
	if err != nil {
		return nil, nil, err
	}
	info, err := client.GetQueueAttributes(ctx, &sqs.GetQueueAttributesInput{
		QueueUrl:       dead.QueueUrl,
		AttributeNames: []types.QueueAttributeName{"QueueArn"},
	})
	if err != nil {
		return nil, nil, err
	}
	orders, err := client.CreateQueue(ctx, &sqs.CreateQueueInput{
		QueueName: aws.String("orders"),
		Attributes: map[string]string{
			"VisibilityTimeout": "60", // must exceed the time that one attempt can take
			"RedrivePolicy":     fmt.Sprintf(`{"deadLetterTargetArn": %q, "maxReceiveCount": 3}`, info.Attributes["QueueArn"]),
		},
	})
	if err != nil {
		return nil, nil, err
	}
	return orders.QueueUrl, dead.QueueUrl, nil
}
