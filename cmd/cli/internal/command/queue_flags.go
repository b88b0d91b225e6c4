package command

import (
	"cmp"
	"maps"
	"strings"

	"github.com/spf13/cobra"

	"github.com/leasemq/broker/configs"
	"github.com/leasemq/broker/frontends/admin/queuesettings"
)

// queueFlagHelp lists the one-line help of each queue setting, by key.
var queueFlagHelp = map[string]struct{ placeholder, summary string }{
	"fifo":                        {"", "deliver in order; the name must end in .fifo"},
	"priority":                    {"", "deliver messages by priority, 0 to 9"},
	"visibility_timeout":          {"DURATION", "how long a received message is hidden (default 30s)"},
	"delay":                       {"DURATION", "delivery delay for new messages"},
	"receive_wait":                {"DURATION", "how long a receive waits for a message"},
	"retention":                   {"DURATION", "how long a message is kept, or unlimited"},
	"history":                     {"DURATION", "keep finished messages for search and replay"},
	"delivery_rate":               {"RATE", "maximum deliveries, such as 50/s or 100/h, or unlimited"},
	"idle_expiry":                 {"DURATION", "delete the queue once empty and unused for this long"},
	"prefetch":                    {"N", "maximum unacknowledged messages per subscriber"},
	"retention_from":              {"WHEN", "count a dead letter's retention from send or arrival"},
	"max_message_size":            {"SIZE", "maximum size of a message, or unlimited"},
	"max_messages":                {"N", "maximum number of messages, or unlimited"},
	"max_size":                    {"SIZE", "maximum total size of the messages, or unlimited"},
	"overflow":                    {"ACTION", "when full: reject (default), drop-oldest or close"},
	"content_dedup":               {"", "FIFO: detect duplicates by a hash of the body"},
	"dedup_scope":                 {"SCOPE", "FIFO: detect duplicates per queue (default) or group"},
	"delivery_records":            {"MODE", "write deliveries to disk async (default) or sync"},
	"copy_to":                     {"QUEUES", "also send each message to these queues; '' for none"},
	"forward_to":                  {"QUEUE", "send each message to this queue instead"},
	"publish_topic":               {"TOPIC", "publish each message to this topic instead"},
	"shards":                      {"LIST", "shards that take new messages, such as 0,2 or all"},
	"dead_letter.queue":           {"QUEUE", "queue for failed messages; created on demand"},
	"dead_letter.max_receives":    {"N", "failed deliveries before a message is dead-lettered"},
	"dead_letter.expired":         {"", "also dead-letter expired messages"},
	"dead_letter.persistent_only": {"", "discard failed messages that are not persistent"},
	"redelivery.delay":            {"DURATION", "delay after the first rejection"},
	"redelivery.multiplier":       {"FACTOR", "growth of the delay with each further failure"},
	"redelivery.max_delay":        {"DURATION", "longest redelivery delay, or unlimited"},
	"redelivery.after_timeout":    {"", "also apply the delay after a visibility timeout"},
	"tags":                        {"NAME=VALUE", "replace the tags; repeatable; '' for none"},
	"sqs_attributes":              {"NAME=VALUE", "replace the SQS attributes; repeatable; '' for none"},
}

// AddQueueFlags adds a flag for each queue setting. Parsing the command line fills the returned map with the
// settings that the user gave.
func AddQueueFlags(cmd *cobra.Command) queuesettings.Settings {
	settings := queuesettings.Settings{}
	for _, f := range configs.QueueFields() {
		name := strings.NewReplacer(".", "-", "_", "-").Replace(f.Key)
		help := queueFlagHelp[f.Key]
		flag := cmd.Flags().VarPF(queueFlag{f, settings, help.placeholder}, name, "", help.summary)
		if f.Kind == "bool" {
			flag.NoOptDefVal = "true"
		}
	}
	return settings
}

// queueFlag is the command-line flag for one queue setting. When the user gives the flag, its parsed value is stored in
// the settings map under the setting's key.
type queueFlag struct {
	field       configs.Field
	settings    queuesettings.Settings
	placeholder string
}

// String implements pflag.Value.
func (q queueFlag) String() string { return q.field.Format(q.settings[q.field.Key]) }

// Type implements pflag.Value. The help shows the result as the placeholder for the flag's value.
func (q queueFlag) Type() string { return cmp.Or(q.placeholder, q.field.Kind) }

// Set implements pflag.Value. If the setting is a list or a map, each use of the flag adds entries.
func (q queueFlag) Set(text string) (err error) {
	var value any
	switch {
	case q.field.Kind != "map":
		value, err = q.field.Parse(text)
	case text == "":
		value = map[string]string{}
	default:
		value, err = ParsePairs("entry", []string{text})
	}
	if err != nil {
		return err
	}
	switch earlier := q.settings[q.field.Key].(type) {
	case []string:
		q.settings[q.field.Key] = append(earlier, value.([]string)...)
	case map[string]string:
		maps.Copy(earlier, value.(map[string]string))
	default:
		q.settings[q.field.Key] = value
	}
	return nil
}
