package trigger

import (
	"cmp"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"net/url"
	"regexp"
	"strconv"
	"strings"
	"time"

	"github.com/leasemq/broker/configs"
	"github.com/leasemq/broker/core/settings"
	"github.com/leasemq/broker/internal/textfile"
)

const (
	formatLambda = "lambda"

	defaultBatchSize = 10               // as on AWS
	defaultTimeout   = 15 * time.Minute // the longest that a Lambda function can run
)

// lambdaPath matches the path of Lambda's Invoke API, also behind a proxy's prefix. That API reports a function's failure
// with status 200.
var lambdaPath = regexp.MustCompile(`(?i)/2015-03-31/+functions/`)

// Config holds the plugin's settings.
type Config struct {
	Triggers []Trigger `yaml:"triggers" root:"true" reload:"true" doc:"Queues whose messages the broker posts to an HTTP worker or a Lambda function. A message is deleted once the response reports its success."`
}

// Trigger connects one queue to one worker. The zero value of an optional field gives its default.
type Trigger struct {
	Queue       string            `yaml:"queue" required:"true" doc:"Queue to consume. The trigger waits until it exists."`
	URL         configs.SecretURL `yaml:"url" required:"true" doc:"HTTP or HTTPS URL of the worker."`
	Format      string            `yaml:"format" oneof:"http|lambda" doc:"With 'http', the default, each request has one message as its body. With 'lambda', it has a batch, as the event of Lambda's SQS event source. Required if the URL invokes a Lambda function."`
	BatchSize   int               `yaml:"batch_size" min:"0" max:"1000" doc:"Maximum number of messages in a request of the format lambda. 0 means 10."`
	Concurrency int               `yaml:"concurrency" min:"0" max:"1000" doc:"Maximum number of requests at a time. Triggers with the same URL share it, and must have the same value. 0 means 1."`
	Timeout     time.Duration     `yaml:"timeout" min:"0s" max:"12h" doc:"Time after which a request counts as failed. 0s means 15m."`
	Headers     configs.Secret    `yaml:"headers" doc:"HTTP headers for the worker, as NAME=VALUE pairs with percent-encoded values, separated by commas or line breaks."`
	HeadersFile string            `yaml:"headers_file" doc:"File containing the headers."`
	CAFile      string            `yaml:"ca_file" doc:"PEM file with the CA certificates to trust instead of the system's."`
}

// endpoint is the same for triggers that share a concurrency.
func (t *Trigger) endpoint() configs.SecretURL {
	return configs.SecretURL(strings.TrimSuffix(string(t.URL), "/"))
}

func (t *Trigger) concurrency() int { return cmp.Or(t.Concurrency, 1) }

func (t *Trigger) timeout() time.Duration { return cmp.Or(t.Timeout, defaultTimeout) }

func (t *Trigger) batchSize() int {
	if t.Format != formatLambda {
		return 1
	}
	return cmp.Or(t.BatchSize, defaultBatchSize)
}

// Validate checks the settings without reading files. Its errors never quote a URL, which may hold a secret.
func (c *Config) Validate() error {
	var errs []error
	for i, t := range c.Triggers {
		refuse := func(wrong bool, key, format string, args ...any) {
			if wrong {
				errs = append(errs, fmt.Errorf("triggers[%d].%s: %s", i, key, fmt.Sprintf(format, args...)))
			}
		}
		u, err := url.Parse(string(t.URL))
		isHTTP := err == nil && u.Hostname() != "" && (u.Scheme == "http" || u.Scheme == "https")
		refuse(t.URL != "" && !isHTTP, "url", "use an http:// or https:// URL")
		if isHTTP {
			_, err = strconv.ParseUint(cmp.Or(u.Port(), "80"), 10, 16)
			refuse(err != nil, "url", "invalid port %s", u.Port())
		}
		refuse(isHTTP && u.Scheme == "http" && t.CAFile != "", "ca_file", "needs an https:// URL")
		refuse(t.Queue != "" && !settings.ValidQueueName(t.Queue), "queue", "invalid queue name %q", t.Queue)
		refuse(isHTTP && t.Format == "" && lambdaPath.MatchString(u.Path), "format", "the url invokes a Lambda function, "+
			"so set format to lambda; with http, a message is deleted even if the function fails")
		refuse(t.Format != formatLambda && t.BatchSize > 1, "batch_size", "only the format lambda has batches")
		_, err = configs.ParseHeaders(fmt.Sprintf("triggers[%d].headers", i), string(t.Headers))
		errs = append(errs, err)

		for j, other := range c.Triggers[:i] {
			sameURL := t.endpoint() == other.endpoint()
			refuse(sameURL && t.Queue == other.Queue, "queue", "triggers[%d] has the same queue and URL", j)
			refuse(sameURL && t.concurrency() != other.concurrency(), "concurrency",
				"triggers with the same URL share one limit; use %d, as triggers[%d] does", other.concurrency(), j)
		}
	}
	return errors.Join(errs...)
}

// definition is a trigger with the contents of its CA file. A reload restarts only the triggers whose definition changes.
type definition struct {
	Trigger
	caPEM string
}

// definitions reads the triggers' files.
func (c *Config) definitions() (all []definition, err error) {
	for i, t := range c.Triggers {
		d := definition{Trigger: t}
		if t.CAFile != "" {
			pem, err := textfile.ReadPEM(t.CAFile)
			if err == nil && !x509.NewCertPool().AppendCertsFromPEM(pem) {
				err = fmt.Errorf("%s contains no PEM certificate", t.CAFile)
			}
			if err != nil {
				return nil, fmt.Errorf("triggers[%d].ca_file: %w", i, err)
			}
			d.caPEM = string(pem)
		}
		all = append(all, d)
	}
	return all, nil
}

func (d *definition) tlsConfig(now func() time.Time) *tls.Config {
	config := &tls.Config{MinVersion: tls.VersionTLS12, Time: now}
	if d.caPEM != "" {
		config.RootCAs = x509.NewCertPool()
		config.RootCAs.AppendCertsFromPEM([]byte(d.caPEM))
	}
	return config
}
