package cli

import (
	"fmt"

	"github.com/goccy/go-yaml"
	"github.com/spf13/cobra"

	"github.com/leasemq/broker/configs"
	"github.com/leasemq/broker/node"
	"github.com/leasemq/broker/node/pluginhost"
	"github.com/leasemq/broker/plugins"
)

func newConfigCommand(std streams, settings *settingFlags) *cobra.Command {
	cmd := &cobra.Command{
		Use:   "config",
		Short: "Validate, show and convert configuration files",
		Args:  onlyCommands,
		RunE:  action(needSubcommand),
	}
	cmd.AddCommand(newConfigCheckCommand(std, settings), newConfigShowCommand(std, settings),
		newConfigConvertCommand(std, settings.plugins), newConfigSchemaCommand(std, settings.plugins))
	return cmd
}

func newConfigCheckCommand(std streams, settings *settingFlags) *cobra.Command {
	cmd := &cobra.Command{
		Use:   "check [FILE]",
		Short: "Validate the configuration and report all errors",
		Long: "If the settings are valid, also reads the files they refer to and reports the first error in each.\n" +
			"Run it as the same user and in the same directory as the node.",
		Args: cobra.MaximumNArgs(1),
	}
	settings.addTo(cmd)
	cmd.RunE = action(func(cmd *cobra.Command, args []string) error {
		if len(args) == 1 {
			settings.file = args[0]
		}
		loaded, err := settings.loadAndCheck(cmd, std.err, printWarnings)
		if err != nil {
			return err
		}
		warnings, err := node.CheckFiles(loaded.Config, settings.plugins)
		if err != nil {
			return fail(exitUsage, err)
		}
		printWarnings(std.err, &configs.Loaded{Warnings: warnings})
		fmt.Fprintln(std.err, "the configuration is valid")
		return nil
	})
	return cmd
}

func newConfigSchemaCommand(std streams, list []plugins.Plugin) *cobra.Command {
	return &cobra.Command{
		Use:   "schema",
		Short: "Print the JSON Schema of configuration files, for editors",
		Long: "For completion and inline help in editors with a YAML language server, save the output to a file and\n" +
			"start the configuration with the line \"# yaml-language-server: $schema=FILE\".",
		Args: cobra.NoArgs,
		RunE: action(func(*cobra.Command, []string) error {
			schema, err := configs.Schema(pluginhost.Sections(list)...)
			if err != nil {
				return err
			}
			_, err = fmt.Fprintf(std.out, "%s\n", schema)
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

func newConfigShowCommand(std streams, settings *settingFlags) *cobra.Command {
	var origin bool
	cmd := &cobra.Command{
		Use:   "show",
		Short: "Show the effective configuration",
		Long:  "The default YAML output can be loaded as a configuration file. Secrets are hidden.",
		Args:  cobra.NoArgs,
	}
	settings.addTo(cmd)
	out := addOutput(cmd, std.out, "yaml")
	cmd.Flags().BoolVar(&origin, "origin", false, "show where each value comes from")
	cmd.RunE = action(func(cmd *cobra.Command, _ []string) error {
		loaded, err := settings.loadAndCheck(cmd, std.err, printWarnings)
		if err != nil {
			return err
		}
		return showSettings(out, loaded, origin)
	})
	return cmd
}

func showSettings(out *output, loaded *configs.Loaded, origin bool) error {
	shown := func(f configs.Field) bool { return !f.Hidden || f.Text(loaded.Config) != f.Default }
	if out.format == "yaml" {
		note := func(f configs.Field) string { return loaded.Origin(f.Key) }
		if !origin {
			note = nil
		}
		return configs.Write(out.w, loaded.Config, shown, note)
	}
	t := table{header: []string{"KEY", "VALUE"}}
	if origin {
		t.header = append(t.header, "ORIGIN")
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
		t.add(row...)
	}
	return out.show(list, t, keys...)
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
