// Command handler is an ordinary Lambda function for SQS events. The body of a message says what it does.
package main

import (
	"context"
	"crypto/md5"
	"errors"
	"fmt"
	"os"
	"time"

	"github.com/aws/aws-lambda-go/events"
	"github.com/aws/aws-lambda-go/lambda"
)

func main() { lambda.Start(handle) }

func handle(_ context.Context, event events.SQSEvent) (response events.SQSEventResponse, err error) {
	for _, m := range event.Records {
		if m.Md5OfBody != fmt.Sprintf("%x", md5.Sum([]byte(m.Body))) {
			return response, errors.New("wrong digest")
		}
		switch m.Body {
		case "raise":
			return response, errors.New("on purpose")
		case "panic":
			panic("on purpose")
		case "exit":
			os.Exit(1)
		case "sleep":
			time.Sleep(time.Hour)
		case "bad":
			failure := events.SQSBatchItemFailure{ItemIdentifier: m.MessageId}
			response.BatchItemFailures = append(response.BatchItemFailures, failure)
		case "attributes":
			text := m.MessageAttributes["text"].StringValue
			binary := m.MessageAttributes["binary"].BinaryValue
			if *text != "grün" || string(binary) != "\x00\xff" {
				return response, fmt.Errorf("wrong attributes %+v", m.MessageAttributes)
			}
		}
	}
	return response, nil
}
