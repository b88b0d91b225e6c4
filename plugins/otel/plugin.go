// Package otel is a plugin that exports a span for each publish and each delivery to an OpenTelemetry collector, over
// OTLP/HTTP. It never changes messages. See docs/operate/monitoring.md#tracing.
package otel

import (
	"context"

	"go.opentelemetry.io/otel/sdk/resource"
	sdk "go.opentelemetry.io/otel/sdk/trace"
	semconv "go.opentelemetry.io/otel/semconv/v1.45.0"
	"go.opentelemetry.io/otel/trace"

	"github.com/leasemq/broker/plugins"
)

// system is the name of the messaging system, and the default service name.
const system = "leasemq"

// Plugin records spans. It uses none of OpenTelemetry's global providers, so it does not affect a program that embeds
// the broker.
type Plugin struct {
	config   Config
	provider *sdk.TracerProvider
	tracer   trace.Tracer
	spans    *pipeline
}

// New returns the plugin, which is disabled by default.
func New() *Plugin { return &Plugin{} }

// Name implements [plugins.Plugin].
func (*Plugin) Name() string { return "otel" }

// Config implements [plugins.Plugin].
func (p *Plugin) Config() any { return &p.config }

// Enabled implements [plugins.Enabler]. The OTEL_* environment variables can disable the plugin, but cannot enable it,
// because they may be meant for a program that embeds the broker.
func (p *Plugin) Enabled() bool { return p.config.enabled() }

// CheckFiles implements [plugins.FileChecker].
func (p *Plugin) CheckFiles() error {
	_, err := p.config.tlsConfig()
	return err
}

// Init implements [plugins.Plugin]. It does not contact the collector.
func (p *Plugin) Init(host plugins.Host) error {
	collector, err := newClient(&p.config)
	if err != nil {
		return err
	}
	sources := []resource.Option{ // later sources override earlier ones
		resource.WithAttributes(semconv.ServiceName(system), semconv.ServiceVersion(host.Version)),
		resource.WithHost(), resource.WithTelemetrySDK(), resource.WithFromEnv(),
	}
	if name := p.config.ServiceName; name != "" {
		sources = append(sources, resource.WithAttributes(semconv.ServiceName(name)))
	}
	service, err := resource.New(context.Background(), sources...)
	if err != nil {
		return err
	}
	p.spans, err = newPipeline(collector, host.Logger, host.Metrics)
	if err != nil {
		return err
	}
	options := []sdk.TracerProviderOption{
		sdk.WithResource(service), sdk.WithSpanProcessor(p.spans), sdk.WithIDGenerator(idGenerator{}),
	}
	if ratio := p.config.SampleRatio; ratio != nil {
		options = append(options, sdk.WithSampler(sdk.ParentBased(sdk.TraceIDRatioBased(*ratio))))
	}
	p.provider = sdk.NewTracerProvider(options...)
	p.tracer = p.provider.Tracer("github.com/leasemq/broker/plugins/otel",
		trace.WithInstrumentationVersion(host.Version), trace.WithSchemaURL(semconv.SchemaURL))
	return nil
}

// Close exports the remaining spans, for at most flushTimeout.
func (p *Plugin) Close() error { return p.provider.Shutdown(context.Background()) }
