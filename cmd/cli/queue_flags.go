package cli

import (
	"cmp"
	"maps"
	"strings"

	"github.com/spf13/cobra"

	"github.com/leasemq/broker/configs"
	"github.com/leasemq/broker/internal/queuesettings"
)

// addQueueFlags adds a flag for each queue setting. Parsing the command line fills the returned map with the
// settings that the user gave.
func addQueueFlags(cmd *cobra.Command) queuesettings.Settings {
	settings := queuesettings.Settings{}
	hints := map[string]string{
		"list":   " Repeatable or comma-separated; '' removes all.",
		"shards": " Separate the numbers with commas, as in 0,2.",
		"map":    " Repeat `NAME=VALUE` for each entry. Replaces the existing entries; '' removes all.",
	}
	for _, f := range configs.QueueFields() {
		name := strings.NewReplacer(".", "-", "_", "-").Replace(f.Key)
		flag := cmd.Flags().VarPF(queueFlag{f, settings}, name, "", f.Help()+hints[f.Kind])
		if f.Kind == "bool" {
			flag.NoOptDefVal = "true"
		}
	}
	return settings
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
