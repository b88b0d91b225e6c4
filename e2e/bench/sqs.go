package main

import (
	"bufio"
	"cmp"
	"context"
	"crypto/sha256"
	"encoding/hex"
	"encoding/json/v2"
	"errors"
	"fmt"
	"net"
	"net/http"
	"net/url"
	"os"
	"strconv"
	"time"

	"github.com/aws/aws-sdk-go-v2/aws"
	sigv4 "github.com/aws/aws-sdk-go-v2/aws/signer/v4"
	"github.com/spf13/cobra"
	"github.com/valyala/fasthttp"
)

// sqsDriver speaks the AWS JSON protocol. To save CPU time, it builds its own HTTP requests and uses the AWS SDK only
// to sign them.
type sqsDriver struct {
	Wait   uint `json:"wait_seconds"`
	Signed bool `json:"signed"`

	o         *options
	keep      bool
	key       aws.Credentials
	region    string
	signer    *sigv4.Signer
	queueURLs []string
}

func sqsCommand(o *options) (*cobra.Command, driver) {
	d := &sqsDriver{o: o, signer: sigv4.NewSigner()}
	cmd := &cobra.Command{
		Use:   "sqs",
		Short: "Benchmark an SQS server",
		Long: "Each sender and receiver has one connection with one request in flight. Receivers delete every message.\n" +
			"With an access key, requests are signed (SigV4) and a spawned broker verifies them.",
	}
	o.addServerFlags(cmd, "http://127.0.0.1:9324")
	o.addQueueFlags(cmd, 1)
	o.Ahead = 250
	f := cmd.Flags()
	f.IntVar(&o.Producers, "senders", 16, "number of sender connections")
	f.IntVar(&o.Consumers, "receivers", 16, "number of receiver connections; 0 to only send")
	f.UintVar(&d.Wait, "wait", 1, "long polling time in seconds")
	f.BoolVar(&d.keep, "keep", false, "do not delete the queues after the run")
	f.StringVar(&d.key.AccessKeyID, "access-key", "", "access key `ID` (default with --target: $AWS_ACCESS_KEY_ID)")
	f.StringVar(&d.key.SecretAccessKey, "secret-key", "",
		"secret access `KEY` (default with --target: $AWS_SECRET_ACCESS_KEY)")
	f.StringVar(&d.region, "region", awsRegion, "region to sign requests for")
	return cmd, d
}

func (d *sqsDriver) configure() error {
	o := d.o
	key := &d.key
	u, err := url.Parse(o.address)
	isHTTP := err == nil && (u.Scheme == "http" || u.Scheme == "https")
	if !isHTTP {
		return fmt.Errorf("invalid --target %q: use http://HOST:PORT or https://HOST:PORT", o.address)
	}
	o.address = u.Host
	o.TLS = o.TLS || u.Scheme == "https"
	o.textBodies = true
	if o.Batch > 10 {
		return fmt.Errorf("invalid --batch %d: SQS allows at most 10", o.Batch)
	}
	if o.given("target") {
		key.AccessKeyID = cmp.Or(key.AccessKeyID, os.Getenv("AWS_ACCESS_KEY_ID"))
		key.SecretAccessKey = cmp.Or(key.SecretAccessKey, os.Getenv("AWS_SECRET_ACCESS_KEY"))
	}
	if o.Secure {
		key.AccessKeyID = secureUser
		key.SecretAccessKey = securePassword
	}
	if (key.AccessKeyID == "") != (key.SecretAccessKey == "") {
		return errors.New("--access-key and --secret-key must be set together")
	}
	if d.Signed = key.HasKeys(); d.Signed {
		o.brokerEnv = accessKeyEnv(key.AccessKeyID, key.SecretAccessKey)
	}
	return nil
}

// accessKeyEnv returns the environment that gives a broker an access key.
func accessKeyEnv(id, secret string) []string {
	return []string{fmt.Sprintf("BROKER_SQS_ACCESS_KEYS=[{id: %q, secret: %q}]", id, secret)}
}

func (d *sqsDriver) setup(ctx context.Context) error {
	c := &sqsConn{ctx: ctx, d: d}
	defer c.close()
	for i := range d.o.Destinations {
		request := sqsRequest{QueueName: d.o.destination(i)}
		if d.o.FIFO {
			request.Attributes = map[string]string{"FifoQueue": "true"}
		}
		if err := c.call("CreateQueue", request); err != nil {
			return err
		}
		d.queueURLs = append(d.queueURLs, c.result.QueueURL)
	}
	return nil
}

func (d *sqsDriver) cleanup(ctx context.Context) error {
	if d.keep {
		return nil
	}
	c := &sqsConn{ctx: ctx, d: d}
	defer c.close()
	for _, c.queueURL = range d.queueURLs {
		if err := c.call("DeleteQueue", sqsRequest{}); err != nil {
			return err
		}
	}
	return nil
}

func (d *sqsDriver) connect(ctx context.Context, p *producer) (sender, error) {
	c := &sqsConn{ctx: ctx, d: d, queueURL: d.queueURLs[p.index%len(d.queueURLs)], producer: p}
	return c, c.ensureConnected()
}

func (d *sqsDriver) subscribe(ctx context.Context, to *consumer) (func(), error) {
	ctx, cancel := context.WithCancel(ctx)
	c := &sqsConn{ctx: ctx, d: d, queueURL: d.queueURLs[to.index%len(d.queueURLs)]}
	var body []byte
	receive := func() (int, error) {
		request := sqsRequest{MaxNumberOfMessages: d.o.Batch, WaitTimeSeconds: d.Wait}
		if err := c.call("ReceiveMessage", request); err != nil {
			return 0, err
		}
		for _, m := range c.result.Messages {
			body = append(body[:0], m.Body...)
			to.deliver(body)
			c.entries = append(c.entries, sqsRequest{ReceiptHandle: m.ReceiptHandle})
		}
		return len(c.entries), nil
	}
	return to.poll(ctx, cancel, receive, func() error { return c.submitEntries("DeleteMessage") }), nil
}

// sqsRequest has the fields of every request and batch entry that the driver sends. Fields with a zero value are
// omitted from the JSON.
type sqsRequest struct {
	QueueURL            string `json:"QueueUrl"`
	QueueName           string
	Attributes          map[string]string
	Entries             []sqsRequest
	ID                  string `json:"Id"`
	MessageBody         string
	Group               string `json:"MessageGroupId"`
	DedupID             string `json:"MessageDeduplicationId"`
	ReceiptHandle       string
	MaxNumberOfMessages int
	WaitTimeSeconds     uint
}

// sqsResult is the union of the response fields that the driver reads.
type sqsResult struct {
	QueueURL string `json:"QueueUrl"`
	Messages []struct{ Body, ReceiptHandle string }
	Failed   []struct{ Code, Message string }
}

// sqsConn is an HTTP/1.1 connection that is opened on demand and closed when ctx ends.
type sqsConn struct {
	ctx      context.Context
	d        *sqsDriver
	queueURL string
	producer *producer // The producer that sends on this connection, or nil if there is none.

	conn     net.Conn
	buffered *bufio.ReadWriter
	request  fasthttp.Request
	response fasthttp.Response
	entries  []sqsRequest // The entries that the next submitEntries call sends.
	result   sqsResult    // The result of the last call.
}

func (c *sqsConn) ensureConnected() (err error) {
	if c.conn != nil {
		return c.conn.SetDeadline(time.Now().Add(requestTimeout))
	}
	if c.conn, err = dial(c.ctx, c.d.o); err == nil {
		c.buffered = bufio.NewReadWriter(
			bufio.NewReaderSize(c.conn, bufferBytes),
			bufio.NewWriterSize(c.conn, bufferBytes),
		)
	}
	return err
}

func (c *sqsConn) close() {
	if c.conn != nil {
		c.conn.Close()
		c.conn = nil
	}
}

func (*sqsConn) flush() error { return nil }

func (c *sqsConn) send(slot int, batch []message) error {
	for _, m := range batch {
		c.entries = append(c.entries, sqsRequest{MessageBody: string(m.body), Group: m.group, DedupID: m.dedupID})
	}
	if err := c.submitEntries("SendMessage"); err != nil {
		return err
	}
	return c.producer.ack(slot)
}

// submitEntries sends c.entries and clears the list. With --batch above 1, it uses the batch version of the action,
// such as SendMessageBatch for SendMessage.
func (c *sqsConn) submitEntries(action string) error {
	entries := c.entries
	c.entries = entries[:0]
	if c.d.o.Batch == 1 {
		return c.call(action, entries[0])
	}
	for i := range entries {
		entries[i].ID = strconv.Itoa(i)
	}
	return c.call(action+"Batch", sqsRequest{Entries: entries})
}

// call performs an action on the connection's queue and decodes the response into c.result.
func (c *sqsConn) call(action string, request sqsRequest) error {
	request.QueueURL = c.queueURL
	c.result = sqsResult{Messages: c.result.Messages[:0]}
	err := c.roundTrip(action, &request)
	switch body := c.response.Body(); {
	case err != nil:
	case c.response.StatusCode() != http.StatusOK:
		err = refusalf("status %d: %.300s", c.response.StatusCode(), body)
	case len(body) > 0:
		err = json.Unmarshal(body, &c.result)
	}
	if err != nil {
		return fmt.Errorf("%s: %w", action, err)
	}
	if failed := c.result.Failed; len(failed) > 0 {
		return refusalf("%s: batch entry failed with %s: %s", action, failed[0].Code, failed[0].Message)
	}
	return nil
}

func (c *sqsConn) roundTrip(action string, request *sqsRequest) error {
	const contentType = "application/x-amz-json-1.0"
	header := &c.request.Header
	target := "AmazonSQS." + action
	header.SetMethod(http.MethodPost)
	header.SetHost(c.d.o.address)
	header.SetContentType(contentType)
	header.Set("X-Amz-Target", target)
	c.request.ResetBody()
	if err := json.MarshalWrite(c.request.BodyWriter(), request, json.OmitZeroStructFields(true)); err != nil {
		return err
	}
	if d := c.d; d.Signed {
		signed := &http.Request{
			Method: http.MethodPost, URL: &url.URL{Host: d.o.address, Path: "/"},
			Header: http.Header{"Content-Type": {contentType}, "X-Amz-Target": {target}},
		}
		sum := sha256.Sum256(c.request.Body())
		bodyHash := hex.EncodeToString(sum[:])
		if err := d.signer.SignHTTP(c.ctx, d.key, signed, bodyHash, "sqs", d.region, time.Now()); err != nil {
			return err
		}
		for name, values := range signed.Header {
			header.Set(name, values[0])
		}
	}
	if err := c.ensureConnected(); err != nil {
		return err
	}
	if err := c.request.Write(c.buffered.Writer); err != nil {
		return err
	}
	if err := c.buffered.Flush(); err != nil {
		return err
	}
	err := c.response.ReadLimitBody(c.buffered.Reader, 16*maxBodyBytes)
	if c.response.ConnectionClose() {
		c.close()
	}
	return err
}
