// Package jsonschema is a plugin that validates message bodies against a JSON Schema and rejects invalid ones.
//
// A message is checked when it is published, against the schemas of its destination and of the queues and topics that get
// it from there; see [core.Validator]. Dead letters and moved messages are not checked again.
package jsonschema

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"runtime"
	"slices"
	"sync/atomic"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/santhosh-tekuri/jsonschema/v6"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/core/budget"
	"github.com/leasemq/broker/core/match"
	"github.com/leasemq/broker/plugins"
)

// Config holds the plugin's settings.
type Config struct {
	Rules []Rule `yaml:"rules" reload:"true" doc:"JSON Schemas for published message bodies. A message must satisfy every rule that matches its destination. Reloaded on SIGHUP, but adding the first rule requires a restart."`
}

// Rule applies a schema to either queues or topics.
type Rule struct {
	Queue      string `yaml:"queue" json:"queue,omitempty" doc:"Queue name, in which * matches any text."`
	Topic      string `yaml:"topic" json:"topic,omitempty" doc:"Topic filter, with the wildcards + and #."`
	SchemaFile string `yaml:"schema_file" json:"schema_file" required:"true" doc:"File containing the JSON Schema."`
}

// Validate checks the rules without reading their files.
func (c *Config) Validate() error {
	var errs []error
	for i, r := range c.Rules {
		if (r.Queue == "") == (r.Topic == "") {
			errs = append(errs, fmt.Errorf("jsonschema.rules: rule %d must set exactly one of queue and topic", i+1))
		} else if err := r.checkPattern(); err != nil {
			errs = append(errs, fmt.Errorf("jsonschema.rules: rule %d: %w", i+1, err))
		}
	}
	return errors.Join(errs...)
}

// SpellingHints returns hints for the names that have the spelling of another protocol. The node shows them as warnings.
func (c *Config) SpellingHints() (hints []string) {
	for _, r := range c.Rules {
		hints = append(hints, match.Hints("jsonschema.rules", match.QueueHint(r.Queue), match.TopicHint(r.Topic))...)
	}
	return hints
}

func (r *Rule) checkPattern() error {
	if r.Queue != "" {
		return match.CheckGlobSyntax(r.Queue)
	}
	return match.CheckFilterSyntax(r.Topic)
}

func (r *Rule) matches(to *core.Target) bool {
	if to.Queue != "" {
		return match.Glob(r.Queue, to.Queue)
	}
	return r.Topic != "" && match.Matches(r.Topic, to.Topic)
}

type compiledRule struct {
	Rule
	schema *schema
}

func compile(c *Config) ([]compiledRule, error) {
	compiler := jsonschema.NewCompiler()
	compiler.DefaultDraft(jsonschema.Draft2020)
	compiler.UseLoader(jsonschema.SchemeURLLoader{"file": fileLoader{}}) // never fetch a remote $ref
	rules := make([]compiledRule, len(c.Rules))
	for i, r := range c.Rules {
		schema, err := newSchema(compiler, r.SchemaFile)
		if err != nil {
			return nil, fmt.Errorf("jsonschema.rules: %s: %w", r.SchemaFile, err)
		}
		rules[i] = compiledRule{r, schema}
	}
	return rules, nil
}

// Plugin validates published messages.
type Plugin struct {
	config   Config
	rules    atomic.Pointer[[]compiledRule]
	memory   *budget.Pool
	slots    *budget.Limit // bounds the number of expensive validations that run at once
	rejected *prometheus.CounterVec
}

// New returns the plugin. It is disabled unless the node starts with at least one rule.
func New() *Plugin { return new(Plugin) }

// Name implements [plugins.Plugin].
func (*Plugin) Name() string { return "jsonschema" }

// Config implements [plugins.Plugin].
func (p *Plugin) Config() any { return &p.config }

// Enabled implements [plugins.Enabler].
func (p *Plugin) Enabled() bool { return len(p.config.Rules) > 0 }

// CheckFiles implements [plugins.FileChecker].
func (p *Plugin) CheckFiles() error {
	_, err := compile(&p.config)
	return err
}

// Init compiles the schemas and registers the metric and the admin route.
func (p *Plugin) Init(host plugins.Host) error {
	p.memory = host.Memory
	p.slots = budget.NewLimit(int64(max(4, runtime.GOMAXPROCS(0))))
	p.rejected = prometheus.NewCounterVec(prometheus.CounterOpts{
		Name: "rejected_total", Help: "Messages rejected by JSON Schema validation, by schema file.",
	}, []string{"schema"})
	host.Admin("GET /rules", http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		w.Header().Set("Content-Type", "application/json")
		_ = json.NewEncoder(w).Encode(map[string]any{"rules": p.rules.Load()})
	}))
	return errors.Join(host.Metrics.Register(p.rejected), p.Reload(&p.config))
}

// Reload replaces the rules and rereads every schema file.
func (p *Plugin) Reload(config any) error {
	rules, err := compile(config.(*Config))
	if err != nil {
		return err
	}
	for _, r := range rules {
		p.rejected.WithLabelValues(r.SchemaFile) // create the counter at 0, so that Prometheus sees its first increase
	}
	p.rules.Store(&rules)
	return nil
}

// BeforePublish implements [core.Interceptor].
func (p *Plugin) BeforePublish(ctx context.Context, by core.Principal, to *core.Target, m *core.Message) error {
	if to.Topic != "" && to.Retain && len(m.Body) == 0 {
		return nil // allow the empty body, which is the only way to clear a retained message
	}
	for _, r := range *p.rules.Load() {
		if !r.matches(to) {
			continue
		}
		if err := p.validate(ctx, by.Name, r.schema, m.Body); err != nil {
			p.rejected.WithLabelValues(r.SchemaFile).Inc()
			return err
		}
	}
	return nil
}

// Stricter implements [core.Validator]. It reports whether the queue has a schema that the source lacks.
func (p *Plugin) Stricter(queue string, source core.Target) bool {
	rules := *p.rules.Load()
	for _, r := range rules {
		coversSource := func(other compiledRule) bool {
			return other.SchemaFile == r.SchemaFile && other.matches(&source)
		}
		if r.matches(&core.Target{Queue: queue}) && !slices.ContainsFunc(rules, coversSource) {
			return true
		}
	}
	return false
}
