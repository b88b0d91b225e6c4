package configs

import "strings"

// MaxBindings is the maximum number of bindings in a configuration.
const MaxBindings = 10_000

// Binding subscribes a queue to the topics that match Filter. The node creates configured bindings at startup and
// on reload.
type Binding struct {
	Filter   string `yaml:"filter" required:"true" doc:"Topic filter, with the wildcards + and #."`
	Queue    string `yaml:"queue" required:"true" doc:"Destination queue. It must be declared in the 'queues' setting."`
	Selector string `yaml:"selector" doc:"JMS selector that messages must match."`
}

// bindings validates the configured topic bindings. It leaves the syntax of filters and selectors to package node.
func (k *checker) bindings(bindings []Binding, queues map[string]Queue) {
	const key = "topics.bindings"
	if len(bindings) > MaxBindings {
		k.fail(key, "%d bindings exceed the limit of %d", len(bindings), MaxBindings)
		return
	}
	seen := make(map[Binding]bool, len(bindings))
	for _, b := range bindings {
		b.Selector = "" // bindings that differ only in their selector count as duplicates
		switch {
		case b.Filter == "" || b.Queue == "": // nothing to do: checker.tags reports missing required values
		case seen[b]:
			k.fail(key, "%s is bound to %s twice", b.Queue, b.Filter)
		case strings.HasPrefix(b.Filter, "$share/") || strings.HasPrefix(b.Filter, "$queue/"):
			k.fail(key, "%s is a shared-subscription filter and cannot be used in a binding", b.Filter)
		default:
			k.known(key, b.Queue, queues)
		}
		seen[b] = true
	}
}
