package node_test

import (
	"log/slog"
	"regexp"
	"strings"
	"testing"

	"github.com/leasemq/broker"
)

func TestDevModeLogsRefusals(t *testing.T) {
	for _, dev := range []string{"true", "false"} {
		l := new(logs)
		n := runDev(t, broker.Set("dev", dev), broker.WithLogger(slog.New(slog.NewTextHandler(l, nil))))
		entry := func(id string) string {
			return "&DeleteMessageBatchRequestEntry." + id + ".Id=" + id + "&DeleteMessageBatchRequestEntry." + id + ".ReceiptHandle=secret"
		}
		postAWS(t, n, 400, "/", "Action=SendMessage&QueueUrl=missing&MessageBody=secret")
		postAWS(t, n, 200, "/", "Action=DeleteMessageBatch&QueueUrl=orders"+entry("1")+entry("2"))
		postAWS(t, n, 404, "/", "Action=Publish&Message=secret&TopicArn="+topicPrefix+"missing")
		postAWS(t, n, 400, "/", "Action=CreateTopic&Name=a.b")
		stompAs(t, n, "ann", "").exchange("SEND\n\nsecret\x00", "ERROR")
		want := []string{
			"sqs.*missing.*SendMessage.*NonExistentQueue", "orders.*DeleteMessageBatch.*ReceiptHandle", "orders.*DeleteMessageBatch.*ReceiptHandle",
			"sns.*missing.*Publish.*NotFound", `topic=a\.b.*CreateTopic.*InvalidParameter`, "stomp.*destination",
		}
		if dev == "false" {
			want = nil
		}
		eventually(t, "the refusals in the log", func() bool { return len(l.lines("request refused")) == len(want) })
		for i, line := range l.lines("request refused") {
			if !regexp.MustCompile(want[i]).MatchString(line) || strings.Contains(line, "secret") {
				t.Errorf("logged %q, want %q and no secret", line, want[i])
			}
		}
	}
}

func TestOtherAWSServicesGetAnErrorInTheirProtocol(t *testing.T) {
	for _, n := range []*broker.Node{run(t), run(t, broker.Configure(withKeys))} {
		for _, c := range []struct {
			service, path, body, want string
			headers                   []string
		}{
			{"s3", "/bucket/key?uploads", "", "<Error>", nil},
			{"dynamodb", "/", "{}", `{"__type":"UnsupportedService"`, []string{"X-Amz-Target", "DynamoDB_20120810.ListTables"}},
			{"lambda", "/2015-03-31/functions", "{}", `{"__type":"UnsupportedService"`, nil},
			{"iam", "/", "Action=ListUsers&Version=2010-05-08", "<ErrorResponse><Error>", nil},
			{"ec2", "/", "Action=DescribeVpcs&Version=2016-11-15", "<Response><Errors><Error>", nil},
			{"monitoring", "/service/S/operation/O", "\xa0", "\xa2\x79\x00\x06__type", []string{"Smithy-Protocol", "rpc-v2-cbor"}},
		} {
			signature := "AWS4-HMAC-SHA256 Credential=x/20260101/us-east-1/" + c.service + "/aws4_request, SignedHeaders=host, Signature=0"
			got := postAWS(t, n, 400, c.path, c.body, append(c.headers, "Authorization", signature)...)
			if !strings.HasPrefix(got, c.want) || !strings.Contains(got, "only SQS and SNS") {
				t.Errorf("%s: got %q, want the prefix %q and what is served", c.service, got, c.want)
			}
		}
	}
}
