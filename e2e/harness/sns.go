package harness

import (
	"bytes"
	"cmp"
	"context"
	"crypto/sha256"
	"fmt"
	"html"
	"net/http"
	"net/url"
	"slices"
	"strings"
	"time"

	"github.com/aws/aws-sdk-go-v2/aws"
	v4 "github.com/aws/aws-sdk-go-v2/aws/signer/v4"
)

// The prefixes of ARNs with the default region and account.
const (
	TopicARN = "arn:aws:sns:us-east-1:000000000000:"
	QueueARN = "arn:aws:sqs:us-east-1:000000000000:"
)

// SNSClient is a single-connection SNS client that never retries. It is not safe for concurrent use.
type SNSClient struct {
	Conn *HTTPConn
	Host string          // defaults to localhost
	Key  aws.Credentials // requests are unsigned without one
}

// SNS returns an SNS client that shares the connection.
func (r *SQSClient) SNS() SNSClient { return SNSClient{Conn: r.Conn, Host: r.host} }

// Request encodes a request. The parameters are alternating names and values.
func (c SNSClient) Request(action string, params ...string) ([]byte, error) {
	form := url.Values{"Action": {action}, "Version": {"2010-03-31"}}
	for pair := range slices.Chunk(params, 2) {
		form.Set(pair[0], pair[1])
	}
	body := form.Encode()
	req, err := http.NewRequest(http.MethodPost, "http://"+cmp.Or(c.Host, "localhost")+"/", strings.NewReader(body))
	if err != nil {
		return nil, err
	}
	req.Header.Set("Content-Type", "application/x-www-form-urlencoded")
	if c.Key.AccessKeyID != "" {
		hash := fmt.Sprintf("%x", sha256.Sum256([]byte(body)))
		err = v4.NewSigner().SignHTTP(context.Background(), c.Key, req, hash, "sns", "us-east-1", time.Now())
		if err != nil {
			return nil, err
		}
	}
	var encoded bytes.Buffer
	err = req.Write(&encoded)
	return encoded.Bytes(), err
}

// Call sends a request and returns the response. The error is a *StatusError if the status is not 200.
func (c SNSClient) Call(action string, params ...string) (XML, error) {
	request, err := c.Request(action, params...)
	if err != nil {
		return "", err
	}
	if err := c.Conn.Write(request); err != nil {
		return "", err
	}
	r, err := c.Conn.Read()
	if err == nil && r.Status != http.StatusOK {
		err = &StatusError{r.Status, string(r.Body)}
	}
	return XML(r.Body), err
}

// CreateTopic creates a topic. The suffix .fifo makes it a FIFO topic.
func (c SNSClient) CreateTopic(name string, attributes ...string) error {
	if strings.HasSuffix(name, ".fifo") {
		attributes = append(slices.Clip(attributes), "FifoTopic", "true")
	}
	_, err := c.Call("CreateTopic", append(snsAttributes(attributes), "Name", name)...)
	return err
}

// Subscribe subscribes a URL or the name of a queue to the named topic, and returns the subscription's ARN.
func (c SNSClient) Subscribe(topic, endpoint string, attributes ...string) (string, error) {
	protocol, _, isURL := strings.Cut(endpoint, "://")
	if !isURL {
		protocol = "sqs"
		endpoint = QueueARN + endpoint
	}
	out, err := c.Call("Subscribe", append(snsAttributes(attributes),
		"TopicArn", TopicARN+topic, "Protocol", protocol, "Endpoint", endpoint, "ReturnSubscriptionArn", "true")...)
	return out.Text("SubscriptionArn"), err
}

// Publish calls the SNS action Publish. The params are further Query parameters, as alternating names and values.
func (c SNSClient) Publish(topic, message string, params ...string) (XML, error) {
	return c.Call("Publish", append([]string{"TopicArn", TopicARN + topic, "Message", message}, params...)...)
}

// snsAttributes converts alternating names and values to the parameter Attributes.
func snsAttributes(attributes []string) (params []string) {
	for i := 0; i < len(attributes); i += 2 {
		entry := fmt.Sprint("Attributes.entry.", 1+i/2)
		params = append(params, entry+".key", attributes[i], entry+".value", attributes[i+1])
	}
	return params
}

// XML is a response in the AWS Query protocol.
type XML string

// Text returns the text of the first element with the given name, or "".
func (x XML) Text(name string) string {
	_, rest, _ := strings.Cut(string(x), "<"+name+">")
	text, _, _ := strings.Cut(rest, "</"+name+">")
	return html.UnescapeString(text)
}
