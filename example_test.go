package broker_test

import (
	"context"
	"errors"
	"fmt"
	"log"
	"time"

	"github.com/aws/aws-sdk-go-v2/aws"
	"github.com/aws/aws-sdk-go-v2/credentials"
	"github.com/aws/aws-sdk-go-v2/service/sqs"

	"github.com/leasemq/broker"
	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/core/settings"
)

// This example embeds a broker and uses it through the unmodified AWS SDK.
func Example() {
	ctx := context.Background()
	node, err := broker.Run(ctx) // in memory, on free loopback ports
	if err != nil {
		log.Fatal(err)
	}
	defer node.Close()

	client := sqs.New(sqs.Options{
		BaseEndpoint: aws.String("http://" + node.Addr("sqs")),
		Region:       "us-east-1",
		Credentials:  credentials.NewStaticCredentialsProvider("x", "x", ""),
	})
	queue, err := client.CreateQueue(ctx, &sqs.CreateQueueInput{QueueName: aws.String("orders")})
	if err != nil {
		log.Fatal(err)
	}
	_, err = client.SendMessage(ctx, &sqs.SendMessageInput{QueueUrl: queue.QueueUrl, MessageBody: aws.String("hello")})
	if err != nil {
		log.Fatal(err)
	}
	got, err := client.ReceiveMessage(ctx, &sqs.ReceiveMessageInput{QueueUrl: queue.QueueUrl, WaitTimeSeconds: 1})
	if err != nil {
		log.Fatal(err)
	}
	for _, m := range got.Messages {
		fmt.Println(*m.Body)
		_, err = client.DeleteMessage(ctx, &sqs.DeleteMessageInput{QueueUrl: queue.QueueUrl, ReceiptHandle: m.ReceiptHandle})
		if err != nil {
			log.Fatal(err)
		}
	}
	// Output: hello
}

// This example sends, receives and acknowledges a message without a network.
func ExampleNode_Client() {
	ctx := context.Background()
	node, err := broker.Run(ctx)
	if err != nil {
		log.Fatal(err)
	}
	defer node.Close()
	client := node.Client()

	if _, _, err := client.Declare(ctx, "orders", settings.QueueConfig{}); err != nil {
		log.Fatal(err)
	}
	if _, err := client.Publish(ctx, "orders", []core.Message{{Body: []byte("hello")}}, nil); err != nil {
		log.Fatal(err)
	}
	deliveries, err := client.Receive(ctx, "orders", core.ReceiveOptions{Max: 10, Wait: time.Second}, nil)
	if err != nil {
		log.Fatal(err)
	}
	for _, d := range deliveries {
		fmt.Println(string(d.Body))
		errs, err := client.Settle(ctx, "orders", []core.Settlement{{Receipt: d.Receipt, Action: core.SettleDelete}}, nil)
		if err := errors.Join(append(errs, err)...); err != nil {
			log.Fatal(err)
		}
	}
	stats, err := client.Stats(ctx, "orders")
	if err != nil {
		log.Fatal(err)
	}
	fmt.Println(stats.Messages, "left")
	// Output:
	// hello
	// 0 left
}

// A binding copies the messages of matching topics to a queue.
func ExampleNode_Client_topics() {
	ctx := context.Background()
	node, err := broker.Run(ctx)
	if err != nil {
		log.Fatal(err)
	}
	defer node.Close()
	client := node.Client()

	if _, _, err := client.Declare(ctx, "orders", settings.QueueConfig{}); err != nil {
		log.Fatal(err)
	}
	if err := client.Bind(ctx, core.Binding{Filter: "shop/+/orders", Queue: "orders"}); err != nil {
		log.Fatal(err)
	}
	publish := core.TopicPublish{Topic: "shop/berlin/orders", Messages: []core.Message{{Body: []byte("hello")}}}
	if _, err := client.PublishTopic(ctx, publish, nil); err != nil {
		log.Fatal(err)
	}
	deliveries, err := client.Receive(ctx, "orders", core.ReceiveOptions{Wait: time.Second}, nil)
	if err != nil {
		log.Fatal(err)
	}
	for _, d := range deliveries {
		fmt.Printf("%s: %s\n", d.Topic, d.Body)
	}
	// Output: shop/berlin/orders: hello
}

// A transaction stores all of its messages or none.
func ExampleNode_Client_transaction() {
	ctx := context.Background()
	node, err := broker.Run(ctx)
	if err != nil {
		log.Fatal(err)
	}
	defer node.Close()
	client := node.Client()

	tx := client.Begin()
	defer tx.Rollback()
	for _, queue := range []string{"billing", "shipping"} {
		if _, _, err := client.Declare(ctx, queue, settings.QueueConfig{}); err != nil {
			log.Fatal(err)
		}
		if err := tx.Publish(queue, core.Message{Body: []byte("order 17")}); err != nil {
			log.Fatal(err)
		}
	}
	published, err := tx.Commit(ctx)
	if err != nil {
		log.Fatal(err)
	}
	fmt.Println(len(published), "stored")
	// Output: 2 stored
}

// Tests can share one node if each resets it first.
func ExampleNode_Reset() {
	ctx := context.Background()
	node, err := broker.Run(ctx)
	if err != nil {
		log.Fatal(err)
	}
	defer node.Close()

	if _, _, err := node.Client().Declare(ctx, "orders", settings.QueueConfig{}); err != nil {
		log.Fatal(err)
	}
	if err := node.Reset(ctx); err != nil {
		log.Fatal(err)
	}
	_, err = node.Client().Queue(ctx, "orders")
	fmt.Println(errors.Is(err, core.ErrNoQueue))
	// Output: true
}

func ExampleSet() {
	node, err := broker.Run(context.Background(), broker.Set("max_message_size", "32MiB"))
	if err != nil {
		log.Fatal(err)
	}
	defer node.Close()

	fmt.Println(node.Client().MaxBodyBytes()>>20, "MiB")
	// Output: 32 MiB
}
