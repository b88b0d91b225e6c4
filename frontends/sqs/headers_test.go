package sqs

import (
	"bufio"
	"crypto/md5"
	"encoding/hex"
	"io"
	"net"
	"strings"
	"testing"

	"github.com/aws/aws-sdk-go-v2/aws"
	sdk "github.com/aws/aws-sdk-go-v2/service/sqs"
	"github.com/aws/aws-sdk-go-v2/service/sqs/types"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/core/settings"
	"github.com/leasemq/broker/frontends/frontendtest"
)

// SQS has no content type field. For a STOMP message (message.StyleHeaders), SQS clients get the content type in an
// attribute named "content-type". Messages from other protocols do not get that attribute.
func TestContentTypeAttribute(t *testing.T) {
	e := frontendtest.NewEngine(t)
	c := newSDKForEngine(t, e, Config{})
	url := createSDK(t, c, "q", nil)
	attributes := []core.Attribute{{Name: "k", Value: []byte("v")}}
	for _, m := range []core.Message{
		{Body: []byte("stomp"), Origin: core.OriginSTOMP, ContentType: "text/plain", Attributes: attributes},
		{Body: []byte("none"), Origin: core.OriginSTOMP, Attributes: attributes},
		{Body: []byte("mqtt"), Origin: core.OriginMQTT, ContentType: "text/plain", Attributes: attributes},
	} {
		if _, err := e.Client(core.Principal{}).Publish(t.Context(), "q", []core.Message{m}, nil); err != nil {
			t.Fatal(err)
		}
		got := must[*sdk.ReceiveMessageOutput](t)(c.ReceiveMessage(t.Context(), &sdk.ReceiveMessageInput{
			QueueUrl: url, MessageAttributeNames: []string{"All"},
		}))
		if len(got.Messages) != 1 {
			t.Fatalf("case %s: received %d messages, want 1", m.Body, len(got.Messages))
		}
		shown := got.Messages[0].MessageAttributes
		if aws.ToString(shown["k"].StringValue) != "v" {
			t.Errorf("message %s has the attributes %v, want k=v", m.Body, shown)
		}
		v, there := shown["content-type"]
		if want := string(m.Body) == "stomp"; there != want || want && aws.ToString(v.StringValue) != "text/plain" {
			t.Errorf("the message with body %q has the content-type attribute %q (present: %v); want text/plain on the STOMP message and no such attribute on the others", m.Body, aws.ToString(v.StringValue), there)
		}
	}
}

// A plugin can add an attribute whose name has characters that SQS forbids, so the server replaces them in the response.
//
// SQS clients compute an MD5 digest of the attributes they receive and compare it with the server's. The server must
// therefore hash the names after the replacement, or clients would reject the message on every delivery.
func TestDigestUsesSanitizedNames(t *testing.T) {
	e := frontendtest.NewEngine(t)
	client := e.Client(core.Principal{})
	if _, _, err := client.Declare(t.Context(), "q", settings.DefaultQueueConfig(settings.KindStandard)); err != nil {
		t.Fatal(err)
	}
	m := core.Message{
		Body: []byte("x"), Origin: core.OriginSQS,
		Attributes: []core.Attribute{{Name: "a\x01\xFF", Value: []byte("v")}},
	}
	if _, err := client.Publish(t.Context(), "q", []core.Message{m}, nil); err != nil {
		t.Fatal(err)
	}
	sum := md5.Sum([]byte("\x00\x00\x00\x07a\uFFFD\uFFFD\x00\x00\x00\x06String\x01\x00\x00\x00\x01v"))
	want := hex.EncodeToString(sum[:])
	address := listen(t, newTestServer(t, e, Config{}))
	for _, request := range []string{
		jsonRequest("ReceiveMessage", `{"QueueUrl":"q","VisibilityTimeout":0,"MessageAttributeNames":["All"]}`),
		"GET /000000000000/q?Action=ReceiveMessage&VisibilityTimeout=0&MessageAttributeName.1=All HTTP/1.1\r\nHost: h\r\n\r\n",
	} {
		conn, err := net.Dial("tcp", address)
		if err != nil {
			t.Fatal(err)
		}
		defer conn.Close()
		if _, err := io.WriteString(conn, request); err != nil {
			t.Fatal(err)
		}
		if _, body := readResponse(t, bufio.NewReader(conn)); !strings.Contains(body, "a\uFFFD\uFFFD") || !strings.Contains(body, want) {
			t.Errorf("response %s\nlacks the sanitized attribute name or the digest %s", body, want)
		}
	}
}

// An operator's policy can create a FIFO queue whose name does not end in ".fifo". The queue's type, not its name, must
// decide whether received messages have a SequenceNumber.
func TestSequenceNumberDependsOnTheQueueKind(t *testing.T) {
	e := frontendtest.NewEngine(t)
	c, client := newSDKForEngine(t, e, Config{}), e.Client(core.Principal{})
	for name, kind := range map[string]settings.QueueKind{"ordered": settings.KindFIFO, "fair": settings.KindStandard} {
		cfg := settings.DefaultQueueConfig(kind)
		cfg.ContentDedup = kind == settings.KindFIFO
		if _, _, err := client.Declare(t.Context(), name, cfg); err != nil {
			t.Fatal(err)
		}
		sent := must[*sdk.SendMessageOutput](t)(c.SendMessage(t.Context(), &sdk.SendMessageInput{
			QueueUrl: &name, MessageBody: new("m"), MessageGroupId: new("g"),
		}))
		got := must[*sdk.ReceiveMessageOutput](t)(c.ReceiveMessage(t.Context(), &sdk.ReceiveMessageInput{
			QueueUrl: &name, MessageSystemAttributeNames: []types.MessageSystemAttributeName{"All"},
		}))
		if got, want := got.Messages[0].Attributes["SequenceNumber"], aws.ToString(sent.SequenceNumber); got != want {
			t.Errorf("queue %s: SequenceNumber = %q, want %q", name, got, want)
		}
	}
}
