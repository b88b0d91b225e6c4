package otel

import (
	"cmp"
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"net/http"
	"net/url"
	"os"
	"strconv"
	"strings"
	"time"

	"go.opentelemetry.io/otel/sdk/resource"

	"github.com/leasemq/broker/configs"
	"github.com/leasemq/broker/internal/textfile"
)

const (
	defaultEndpoint = "http://localhost:4318"
	defaultTimeout  = 10 * time.Second
)

// Config holds the plugin's settings. A setting that is not set falls back to the standard OTEL_* environment variable.
type Config struct {
	Enabled     bool           `yaml:"enabled" doc:"Export spans even if otel.endpoint is not set. The endpoint is then OTEL_EXPORTER_OTLP_ENDPOINT or http://localhost:4318."`
	Endpoint    string         `yaml:"endpoint" doc:"Base URL of an OTLP/HTTP collector, such as http://collector:4318. Setting it enables tracing."`
	Headers     configs.Secret `yaml:"headers" doc:"HTTP headers for the collector, as comma-separated NAME=VALUE pairs with percent-encoded values."`
	HeadersFile string         `yaml:"headers_file" doc:"File containing the headers."`
	SampleRatio *float64       `yaml:"sample_ratio" min:"0" max:"1" doc:"Fraction of the messages without trace context that are traced (default: OTEL_TRACES_SAMPLER, or 1). Other messages follow the producer's sampling decision."`
	ServiceName string         `yaml:"service_name" doc:"Service name of the spans (default: OTEL_SERVICE_NAME, or leasemq)."`
	CAFile      string         `yaml:"ca_file" doc:"PEM file with the CAs that verify the collector (default: the system's CAs)."`
	CertFile    string         `yaml:"cert_file" doc:"PEM file with a client certificate for the collector."`
	KeyFile     string         `yaml:"key_file" doc:"PEM file with the private key of the client certificate."`
}

func (c *Config) enabled() bool {
	return (c.Enabled || c.Endpoint != "") &&
		!strings.EqualFold(os.Getenv("OTEL_SDK_DISABLED"), "true") && os.Getenv("OTEL_TRACES_EXPORTER") != "none"
}

// Validate checks the settings without contacting the collector. If tracing is enabled, it also checks the OTEL_*
// environment variables that would keep the plugin from starting.
func (c *Config) Validate() error {
	if (c.CertFile == "") != (c.KeyFile == "") {
		return errors.New("otel.cert_file and otel.key_file: set both or neither")
	}
	_, err := configs.ParseHeaders("otel.headers", string(c.Headers))
	if err = errors.Join(err, configs.CheckHTTPURL("otel.endpoint", c.Endpoint)); err != nil || !c.enabled() {
		return err
	}
	_, urlErr := c.tracesURL()
	_, headersErr := c.headers()
	_, timeoutErr := exportTimeout()
	if _, err = resource.New(context.Background(), resource.WithFromEnv()); err != nil {
		err = errors.New("OTEL_RESOURCE_ATTRIBUTES: use comma-separated NAME=VALUE pairs")
	}
	return errors.Join(urlErr, headersErr, timeoutErr, err)
}

// headers returns the HTTP headers for the collector.
func (c *Config) headers() (http.Header, error) {
	return configs.ParseHeaders("OTEL_EXPORTER_OTLP_HEADERS", cmp.Or(string(c.Headers), exporterEnv("HEADERS")))
}

// exporterEnv returns an OTLP exporter setting from the environment. The variable for traces takes precedence.
func exporterEnv(name string) string {
	return cmp.Or(os.Getenv("OTEL_EXPORTER_OTLP_TRACES_"+name), os.Getenv("OTEL_EXPORTER_OTLP_"+name))
}

// tracesURL returns the URL to which spans are posted.
func (c *Config) tracesURL() (string, error) {
	const path = "/v1/traces"
	base := c.Endpoint
	if base == "" {
		if p := exporterEnv("PROTOCOL"); p != "" && p != "http/protobuf" {
			return "", fmt.Errorf("OTEL_EXPORTER_OTLP_PROTOCOL: unsupported protocol %q: use http/protobuf", p)
		}
		if full := os.Getenv("OTEL_EXPORTER_OTLP_TRACES_ENDPOINT"); full != "" {
			return full, configs.CheckHTTPURL("OTEL_EXPORTER_OTLP_TRACES_ENDPOINT", full)
		}
		base = cmp.Or(os.Getenv("OTEL_EXPORTER_OTLP_ENDPOINT"), defaultEndpoint)
		if err := configs.CheckHTTPURL("OTEL_EXPORTER_OTLP_ENDPOINT", base); err != nil {
			return "", err
		}
	}
	if strings.HasSuffix(base, path) {
		return base, nil
	}
	return url.JoinPath(base, path)
}

// exportTimeout returns the time limit for exporting one batch, including retries.
func exportTimeout() (time.Duration, error) {
	text := exporterEnv("TIMEOUT")
	if text == "" {
		return defaultTimeout, nil
	}
	ms, err := strconv.ParseInt(text, 10, 32)
	if err != nil || ms <= 0 {
		return 0, fmt.Errorf("OTEL_EXPORTER_OTLP_TIMEOUT: invalid value %q: use a positive number of milliseconds",
			text)
	}
	return time.Duration(ms) * time.Millisecond, nil
}

// tlsConfig reads the certificate files.
func (c *Config) tlsConfig() (*tls.Config, error) {
	config := &tls.Config{MinVersion: tls.VersionTLS12}
	if file := cmp.Or(c.CAFile, exporterEnv("CERTIFICATE")); file != "" {
		pool, err := textfile.ReadCertPool(file)
		if err != nil {
			return nil, fmt.Errorf("otel.ca_file: %w", err)
		}
		config.RootCAs = pool
	}
	cert := cmp.Or(c.CertFile, exporterEnv("CLIENT_CERTIFICATE"))
	key := cmp.Or(c.KeyFile, exporterEnv("CLIENT_KEY"))
	if cert != "" || key != "" {
		pair, err := textfile.ReadKeyPair(cert, key)
		if err != nil {
			return nil, fmt.Errorf("otel.cert_file and otel.key_file: %w", err)
		}
		config.Certificates = []tls.Certificate{pair}
	}
	return config, nil
}
