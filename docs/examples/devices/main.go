// Command devices shows MQTT devices that exchange messages with an SQS worker.
package main

import (
	"context"
	"log"
	"log/slog"
	"sync"

	"github.com/aws/aws-sdk-go-v2/credentials"
	"github.com/aws/aws-sdk-go-v2/service/sqs"

	"github.com/leasemq/broker"
)

func main() {
	slog.SetLogLoggerLevel(slog.LevelError) // keep the broker quiet
	if err := run(context.Background()); err != nil {
		log.Fatal(err)
	}
}

func run(ctx context.Context) error {
	node, err := broker.Run(ctx,
		broker.Set("queues", `{readings: {}, commands: {publish_topic: "devices/{device}/down"}}`),
		broker.Set("topics.bindings", `[{filter: devices/+/up, queue: readings}]`),
	)
	if err != nil {
		return err
	}
	defer node.Close()
	sqsURL, mqttURL := "http://"+node.Addr("sqs"), "tcp://"+node.Addr("mqtt")

	w := worker{
		client: sqs.New(sqs.Options{
			BaseEndpoint: &sqsURL,
			Region:       "us-east-1",
			Credentials:  credentials.NewStaticCredentialsProvider("x", "x", ""),
		}),
		readingsURL: sqsURL + "/000000000000/readings",
		commandsURL: sqsURL + "/000000000000/commands",
	}
	var workers sync.WaitGroup
	defer workers.Wait()
	ctx, stop := context.WithCancel(ctx)
	defer stop()
	workers.Go(func() { w.run(ctx) })

	if err := runDevice(ctx, mqttURL, "cellar", "14.5"); err != nil {
		return err
	}
	return runDevice(ctx, mqttURL, "kitchen", "22.0")
}
