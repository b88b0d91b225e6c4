package queuesettings

import (
	"maps"

	"github.com/leasemq/broker/configs"
	"github.com/leasemq/broker/core/settings"
)

// A Declaration holds what the configuration file says about one queue. It governs only the settings, tags and SQS
// attributes that it mentions. It is immutable.
type Declaration struct {
	Config settings.QueueConfig // the configuration with which the queue is created
	stated Settings
}

// Declare validates and compiles the declaration of a queue.
func Declare(q configs.Queue, setAttributes AttributeSetter) (*Declaration, error) {
	stated := Declared(q)
	cfg, err := stated.NewConfig(q.Name, setAttributes)
	return &Declaration{cfg, stated}, err
}

// For returns the declared settings of an existing queue. Its maps include the queue's undeclared entries.
func (d *Declaration) For(c settings.QueueConfig) Settings {
	s := maps.Clone(d.stated)
	merge := func(key string, have, want map[string]string) {
		if stated, ok := s[key].(map[string]string); ok {
			merged := maps.Collect(maps.All(have))
			for name := range stated {
				delete(merged, name) // want lacks an attribute that is declared with its default value
			}
			maps.Copy(merged, want)
			s[key] = merged
		}
	}
	merge("tags", c.Tags, d.Config.Tags)
	merge("sqs_attributes", c.Attributes, d.Config.Attributes)
	return s
}

// Changes lists the settings in which c differs from the declaration.
func (d *Declaration) Changes(c settings.QueueConfig) []Change { return changes(Of(c), d.For(c)) }

// Fixed reports whether a setting cannot be changed after a queue of the given kind has been created.
func Fixed(key string, fifo bool) bool {
	if key == "shards" {
		return fifo
	}
	return key == "fifo" || key == "priority"
}
