package bridge

import (
	"context"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"testing"

	"github.com/aws/aws-sdk-go-v2/aws"
	"github.com/aws/aws-sdk-go-v2/credentials"
	"github.com/aws/aws-sdk-go-v2/service/sqs"
	"github.com/aws/aws-sdk-go-v2/service/sqs/types"

	"github.com/leasemq/broker/e2e/servers"
)

const migrationGroups = 5

// TestMigrationFromSQS follows the guides for Amazon SQS and for ElasticMQ. ElasticMQ stands in for Amazon SQS.
func TestMigrationFromSQS(t *testing.T) {
	conformanceOnly(t)
	t.Setenv("JAVA_TOOL_OPTIONS", quickJVM)
	server, err := servers.ElasticMQ(t.Context(), installed(t, "jars/elasticmq"))
	keepServer(t, server, err)
	address := server.Addresses["sqs"]
	for _, queue := range []string{"orders", "orders.fifo"} {
		t.Run("Amazon SQS guide/"+queue, func(t *testing.T) {
			t.Setenv("AWS_ACCESS_KEY_ID", "x")
			t.Setenv("AWS_SECRET_ACCESS_KEY", "x")
			config := guideConfig(t, "migrate/sqs.md", "Switch traffic",
				"sqs://eu-west-1", "sqs://eu-west-1?endpoint=http://"+address, "queue: orders", "queue: "+queue)
			migrateSQS(t, address, queue, config, func(local *site) { createSQSQueue(t, local.addrs["sqs"], queue) })
		})
		t.Run("ElasticMQ guide/"+queue, func(t *testing.T) {
			imported := filepath.Join(t.TempDir(), "elasticmq.conf")
			must(t, os.WriteFile(imported, fmt.Appendf(nil, "queues { orders { fifo = %t } }", isFIFO(queue)), 0o600))
			t.Setenv("BROKER_IMPORT", imported)
			config := guideConfig(t, "migrate/elasticmq.md", "Switch traffic",
				"elasticmq.example.org:9324", address, "queue: orders", "queue: "+queue)
			migrateSQS(t, address, queue, config, func(local *site) { local.stats(queue) })
		})
	}
}

func migrateSQS(t *testing.T, oldAddress, queue, config string, prepare func(*site)) {
	old, url := createSQSQueue(t, oldAddress, queue)
	defer func() {
		_, err := old.DeleteQueue(t.Context(), &sqs.DeleteQueueInput{QueueUrl: url})
		must(t, err)
	}()
	l := newLedger(t)
	m := queueMigration{
		app: sqsApplication(t, l, queue), ledger: l, queue: queue, listener: "sqs", config: config, prepare: prepare,
		oldAddress: oldAddress, oldIsEmpty: func() error { return sqsIsEmpty(t.Context(), old, url) },
	}
	if !isFIFO(queue) {
		m.run(t)
		return
	}
	seen := map[int]int{}
	for _, n := range m.runInOrder(t) {
		group := n % migrationGroups
		if want := group + migrationGroups*seen[group]; n != want {
			t.Fatalf("got message %d in group %d, want %d", n, group, want)
		}
		seen[group]++
	}
}

func isFIFO(queue string) bool { return strings.HasSuffix(queue, ".fifo") }

func newSDKClient(address string) *sqs.Client {
	return sqs.New(sqs.Options{
		Region: "eu-west-1", BaseEndpoint: aws.String("http://" + address), Credentials: credentials.NewStaticCredentialsProvider("x", "x", ""),
	})
}

func createSQSQueue(t *testing.T, address, queue string) (client *sqs.Client, url *string) {
	in := &sqs.CreateQueueInput{QueueName: &queue}
	if isFIFO(queue) {
		in.Attributes = map[string]string{"FifoQueue": "true"}
	}
	client = newSDKClient(address)
	out, err := client.CreateQueue(t.Context(), in)
	must(t, err)
	return client, out.QueueUrl
}

// sqsIsEmpty returns an error if a queue has visible, delayed or in-flight messages.
func sqsIsEmpty(ctx context.Context, client *sqs.Client, url *string) error {
	names := []types.QueueAttributeName{"ApproximateNumberOfMessages", "ApproximateNumberOfMessagesDelayed", "ApproximateNumberOfMessagesNotVisible"}
	out, err := client.GetQueueAttributes(ctx, &sqs.GetQueueAttributesInput{QueueUrl: url, AttributeNames: names})
	if err == nil && slices.ContainsFunc(names, func(name types.QueueAttributeName) bool { return out.Attributes[string(name)] != "0" }) {
		return fmt.Errorf("it has %v", out.Attributes)
	}
	return err
}

// sqsApplication uses a queue through the AWS SDK.
func sqsApplication(t *testing.T, l *ledger, queue string) application {
	connect := func(address string) (*sqs.Client, *string) {
		client := newSDKClient(address)
		out, err := client.GetQueueUrl(t.Context(), &sqs.GetQueueUrlInput{QueueName: &queue})
		must(t, err)
		return client, out.QueueUrl
	}
	produce := func(name, address string) func() {
		client, url := connect(address)
		return l.produce(name, func(n int) error {
			in := sqsSample(n, isFIFO(queue))
			in.QueueUrl = url
			_, err := client.SendMessage(t.Context(), in)
			return err
		})
	}
	consume := func(name, address string) func() {
		client, url := connect(address)
		return keepRunning(t, name, func(context.Context) error { // an application finishes its poll before it stops
			out, err := client.ReceiveMessage(t.Context(), &sqs.ReceiveMessageInput{
				QueueUrl: url, MaxNumberOfMessages: sqsBatch, WaitTimeSeconds: 1,
				MessageAttributeNames: []string{"All"}, MessageSystemAttributeNames: []types.MessageSystemAttributeName{"All"},
			})
			for i := 0; err == nil && i < len(out.Messages); i++ {
				m := out.Messages[i]
				number, _, _ := strings.Cut(*m.Body, " ")
				n, _ := strconv.Atoi(number) // a damaged number shows in the comparison
				want := sqsSample(n, isFIFO(queue))
				l.record(name, n,
					describeSQS(*m.Body, m.Attributes["MessageGroupId"], m.Attributes["AWSTraceHeader"], m.MessageAttributes),
					describeSQS(*want.MessageBody, aws.ToString(want.MessageGroupId),
						aws.ToString(want.MessageSystemAttributes["AWSTraceHeader"].StringValue), want.MessageAttributes))
				_, err = client.DeleteMessage(t.Context(), &sqs.DeleteMessageInput{QueueUrl: url, ReceiptHandle: m.ReceiptHandle})
			}
			return err
		})
	}
	return application{produce: produce, consume: consume}
}

// sqsSample returns message n. SQS has no binary or empty bodies.
func sqsSample(n int, fifo bool) *sqs.SendMessageInput {
	text := func(dataType, value string) types.MessageAttributeValue {
		return types.MessageAttributeValue{DataType: &dataType, StringValue: &value}
	}
	in := &sqs.SendMessageInput{MessageBody: aws.String(fmt.Sprint(n, " plain"))}
	switch n % 4 {
	case 1:
		in.MessageBody = aws.String(fmt.Sprint(n, " <é & \"😀\">\t\r\n"))
		in.MessageAttributes = map[string]types.MessageAttributeValue{
			"text": text("String", "é"), "json": text("String.json", `{"a":1}`), "count": text("Number", "42"), "price": text("Number.float", "1.5"),
			"bytes": {DataType: aws.String("Binary"), BinaryValue: []byte{0, 255}}, "image": {DataType: aws.String("Binary.png"), BinaryValue: []byte("text")},
		}
	case 2: // as many attributes as SQS allows, some with names that libraries use for metadata
		in.MessageAttributes = map[string]types.MessageAttributeValue{}
		for _, name := range strings.Fields("contentType content-type correlationId correlation-id JMSCorrelationID replyTo reply-to JMS_SQSMessageType id a.b") {
			in.MessageAttributes[name] = text("String", fmt.Sprint(name, n))
		}
	case 3:
		in.MessageBody = aws.String(fmt.Sprint(n, " ", strings.Repeat("x", 2000)))
		in.MessageSystemAttributes = map[string]types.MessageSystemAttributeValue{
			"AWSTraceHeader": {DataType: aws.String("String"), StringValue: aws.String("Root=1-5759e988-bd862e3fe1be46a994272793;Sampled=1")},
		}
		if !fifo {
			in.DelaySeconds = 1
		}
	}
	if fifo {
		in.MessageGroupId, in.MessageDeduplicationId = aws.String(strconv.Itoa(n%migrationGroups)), aws.String(strconv.Itoa(n))
	}
	return in
}

func describeSQS(body, group, trace string, attributes map[string]types.MessageAttributeValue) string {
	text := fmt.Sprintf("body %q, group %q, trace %q", body, group, trace)
	for _, name := range slices.Sorted(maps.Keys(attributes)) {
		a := attributes[name]
		text += fmt.Sprintf(", %s=%s(%q, %x)", name, aws.ToString(a.DataType), aws.ToString(a.StringValue), a.BinaryValue)
	}
	return text
}
