package cli

import (
	"cmp"
	"errors"
	"maps"
	"strings"

	"github.com/spf13/cobra"

	"github.com/leasemq/broker/configs"
	"github.com/leasemq/broker/internal/queuesettings"
)

// formerQueueFlags maps queue settings to their old flag names, which still work but are not shown in the help.
func formerQueueFlags() map[string]string {
	return map[string]string{
		"max_message_size":         "max-message-bytes",
		"max_size":                 "max-bytes",
		"dead_letter.max_receives": "max-receives",
		"dead_letter.expired":      "expired-to-dlq",
		"tags":                     "tag",
		"sqs_attributes":           "sqs-attribute",
	}
}

// addQueueFlags adds a flag for each queue setting. The returned function returns the settings that the user gave on
// the command line.
func addQueueFlags(cmd *cobra.Command) func() (queuesettings.Settings, error) {
	settings, former := queuesettings.Settings{}, queuesettings.Settings{}
	hints := map[string]string{
		"list":   " Repeatable or comma-separated; '' removes all.",
		"shards": " Separate the numbers with commas, as in 0,2.",
		"map":    " Repeat `NAME=VALUE` for each entry. Replaces the existing entries; '' removes all.",
	}
	for _, f := range configs.QueueFields() {
		name := strings.NewReplacer(".", "-", "_", "-").Replace(f.Key)
		flag := cmd.Flags().VarPF(queueFlag{f, settings}, name, "", f.Doc+hints[f.Kind])
		if f.Kind == "bool" {
			flag.NoOptDefVal = "true"
		}
		if name, ok := formerQueueFlags()[f.Key]; ok {
			alias := cmd.Flags().VarPF(queueFlag{f, former}, name, "", "")
			alias.Hidden, alias.NoOptDefVal = true, flag.NoOptDefVal
		}
	}
	kind := cmd.Flags().String("kind", "", "former name of --fifo and --priority")
	cmd.Flags().Lookup("kind").Hidden = true
	return func() (queuesettings.Settings, error) {
		err := settings.SetKind(*kind)
		for _, key := range sortedKeys(former) {
			err = errors.Join(err, settings.SetFormer(key, "--"+formerQueueFlags()[key], former[key]))
		}
		if err != nil {
			return nil, failf(exitUsage, "%v", err)
		}
		return settings, nil
	}
}

// queueFlag is the command-line flag for one queue setting. When the user gives the flag, its parsed value is stored in
// the settings map under the setting's key.
type queueFlag struct {
	field    configs.Field
	settings queuesettings.Settings
}

// String implements pflag.Value.
func (q queueFlag) String() string { return q.field.Format(q.settings[q.field.Key]) }

// Type implements pflag.Value. The help shows the result as the placeholder for the flag's value.
func (q queueFlag) Type() string { return cmp.Or(strings.Join(q.field.OneOf, "|"), q.field.Kind) }

// Set implements pflag.Value. If the setting is a list or a map, each use of the flag adds entries.
func (q queueFlag) Set(text string) (err error) {
	var value any
	switch {
	case q.field.Kind != "map":
		value, err = q.field.Parse(text)
	case text == "":
		value = map[string]string{}
	default:
		value, err = parsePairs("entry", []string{text})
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
