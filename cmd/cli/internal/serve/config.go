package serve

import (
	"fmt"

	"github.com/goccy/go-yaml"
	"github.com/spf13/cobra"

	"github.com/leasemq/broker/cmd/cli/internal/command"
	"github.com/leasemq/broker/configs"
	"github.com/leasemq/broker/node"
	"github.com/leasemq/broker/node/pluginhost"
	"github.com/leasemq/broker/plugins"
)

// NewConfigCommand returns the command "broker config".
func NewConfigCommand(std command.Streams, settings *SettingFlags) *cobra.Command {
	cmd := &cobra.Command{
		Use:   "config",
		Short: "Validate, show and convert configuration files",
		Args:  command.OnlyCommands,
		RunE:  command.Action(command.NeedSubcommand),
	}
	cmd.AddCommand(newConfigCheckCommand(std, settings), newConfigShowCommand(std, settings),
		newConfigConvertCommand(std, settings.Plugins), newConfigSchemaCommand(std, settings.Plugins))
	return cmd
}

func newConfigCheckCommand(std command.Streams, settings *SettingFlags) *cobra.Command {
	cmd := &cobra.Command{
		Use:   "check [FILE]",
		Short: "Validate the configuration and report all errors",
		Long: "If the settings are valid, also reads the files they refer to and reports the first error in each.\n" +
			"Run it as the same user and in the same directory as the node.",
		Args: cobra.MaximumNArgs(1),
	}
	settings.AddTo(cmd)
	cmd.RunE = command.Action(func(cmd *cobra.Command, args []string) error {
		if len(args) == 1 {
			settings.File = args[0]
		}
		loaded, err := settings.LoadAndCheck(cmd, std.Err, PrintWarnings)
		if err != nil {
			return err
		}
		warnings, err := node.CheckFiles(loaded.Config, settings.Plugins)
		if err != nil {
			return command.Fail(command.ExitUsage, err)
		}
		PrintWarnings(std.Err, &configs.Loaded{Warnings: warnings})
		fmt.Fprintln(std.Err, "the configuration is valid")
		return nil
	})
	return cmd
}

func newConfigSchemaCommand(std command.Streams, list []plugins.Plugin) *cobra.Command {
	return &cobra.Command{
		Use:   "schema",
		Short: "Print the JSON Schema of configuration files, for editors",
		Long: "For completion and inline help in editors with a YAML language server, save the output to a file and\n" +
			"start the configuration with the line \"# yaml-language-server: $schema=FILE\".",
		Args: cobra.NoArgs,
		RunE: command.Action(func(*cobra.Command, []string) error {
			schema, err := configs.Schema(pluginhost.Sections(list)...)
			if err != nil {
				return err
			}
			_, err = fmt.Fprintf(std.Out, "%s\n", schema)
			return err
		}),
	}
}

// setting is one line of "config show".
type setting struct {
	Key    string `json:"key"`
	Value  any    `json:"value"`
	Origin string `json:"origin"`
}

func newConfigShowCommand(std command.Streams, settings *SettingFlags) *cobra.Command {
	var origin bool
	cmd := &cobra.Command{
		Use:   "show",
		Short: "Show the effective configuration",
		Long:  "The default YAML output can be loaded as a configuration file. Secrets are hidden.",
		Args:  cobra.NoArgs,
	}
	settings.AddTo(cmd)
	out := command.AddOutput(cmd, std.Out, "yaml")
	cmd.Flags().BoolVar(&origin, "origin", false, "show where each value comes from")
	cmd.RunE = command.Action(func(cmd *cobra.Command, _ []string) error {
		loaded, err := settings.LoadAndCheck(cmd, std.Err, PrintWarnings)
		if err != nil {
			return err
		}
		return showSettings(out, loaded, origin)
	})
	return cmd
}

func showSettings(out *command.Output, loaded *configs.Loaded, origin bool) error {
	shown := func(f configs.Field) bool { return !f.Hidden || f.Text(loaded.Config) != f.Default }
	if out.Format == "yaml" {
		note := func(f configs.Field) string { return loaded.Origin(f.Key) }
		if !origin {
			note = nil
		}
		return configs.Write(out.Writer, loaded.Config, shown, note)
	}
	t := command.Table{Header: []string{"KEY", "VALUE"}}
	if origin {
		t.Header = append(t.Header, "ORIGIN")
	}
	var list []setting
	var keys []string
	for _, f := range loaded.Config.Fields() {
		if !shown(f) {
			continue
		}
		list = append(list, setting{f.Key, plain(f.Value(loaded.Config)), loaded.Origin(f.Key)})
		keys = append(keys, f.Key)
		row := []string{f.Key, f.Text(loaded.Config)}
		if origin {
			row = append(row, loaded.Origin(f.Key))
		}
		t.Add(row...)
	}
	return out.Show(list, t, keys...)
}

// plain converts ordered YAML maps to Go maps for JSON encoding.
func plain(v any) any {
	switch v := v.(type) {
	case []any:
		out := make([]any, len(v))
		for i, m := range v {
			out[i] = plain(m)
		}
		return out
	case yaml.MapSlice:
		out := map[string]any{}
		for _, item := range v {
			out[fmt.Sprint(item.Key)] = plain(item.Value)
		}
		return out
	}
	return v
}
