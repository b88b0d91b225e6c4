// Command devices shows MQTT devices that exchange messages with an SQS worker.
package main

import (
	"context"
	"flag"
	"log"
	"log/slog"
	"sync"

	"github.com/aws/aws-sdk-go-v2/credentials"
	"github.com/aws/aws-sdk-go-v2/service/sqs"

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
	node, err := broker.Run(ctx,
		broker.TestControls(),
		broker.Set("chaos", chaos),
		broker.Set("queues", `{readings: {visibility_timeout: 10s}, commands: {publish_topic: "devices/{device}/down"}}`),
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
