package serve

import (
	"cmp"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"slices"
	"strings"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"github.com/leasemq/broker/cmd/cli/internal/command"
	"github.com/leasemq/broker/configs"
	"github.com/leasemq/broker/node"
	"github.com/leasemq/broker/node/pluginhost"
	"github.com/leasemq/broker/plugins"
)

// GroupAnnotation is the key of a pflag annotation. Its value is the heading under which the help lists the flag.
const GroupAnnotation = "group"

// HelpAllFlag names the flag that prints the help with every setting.
const HelpAllFlag = "help-all"

// SettingFlags holds the flags shared by the commands that load a node's configuration.
type SettingFlags struct {
	Flags   *pflag.FlagSet
	Plugins []plugins.Plugin
	// defaults is a copy of the default settings, which a configuration reload starts from. The copy is needed because
	// startup overwrites the defaults in the plugins' own structs.
	defaults configs.Config
	File     string
	imported configImport
	set      []string
	values   []*SettingValue
}

// SettingValue holds a flag's unparsed text. Package configs parses the text later, with the same rules as for files
// and environment variables.
type SettingValue struct {
	Field configs.Field
	text  string
	uses  int // how often the flag was given
}

// String implements pflag.Value.
func (v *SettingValue) String() string { return v.text }

// Set implements pflag.Value.
func (v *SettingValue) Set(s string) error {
	v.text = s
	v.uses++
	return nil
}

// Type implements pflag.Value. The help shows the result as the placeholder for the flag's value.
func (v *SettingValue) Type() string { return v.Field.Kind }

// CheckPlugins validates the plugins. It rejects a plugin setting that would reuse one of the CLI's own flags or
// environment variables, such as --config.
func CheckPlugins(list []plugins.Plugin) error {
	if err := pluginhost.Validate(list); err != nil {
		return err
	}
	defaults := configs.Default(pluginhost.Sections(list)...)
	errs := []error{defaults.CheckSections()}
	reserved := []string{
		"--config", "--import", "--set", "--ports-file", "--origin", "--output", "--help", "--help-all", "--version",
	}
	reserved = append(reserved, ownVariables()...)
	for _, f := range defaults.Fields() {
		for _, name := range []string{"--" + f.Flag, f.Env} {
			if slices.Contains(reserved, name) {
				errs = append(errs, fmt.Errorf("plugin %q: %s uses %s, which is reserved", f.Section, f.Key, name))
			}
		}
	}
	return errors.Join(errs...)
}

// ownVariables returns the environment variables that the CLI reads itself. They are not settings.
func ownVariables() []string {
	return append(command.CredentialVariables(), "BROKER_CONFIG", "BROKER_IMPORT", "BROKER_ADMIN")
}

// SettingGroup returns the heading under which a setting appears in --help-all and in the generated documentation.
func SettingGroup(f configs.Field) string {
	section, _, _ := strings.Cut(f.Key, ".")
	switch section {
	case "listen", "frontends", "dev", "node":
		return "Node"
	case "storage":
		return "Storage"
	case "tls", "acl_file", "users", "users_file":
		return "TLS, users and permissions"
	case "admin":
		return "Admin API"
	case "quotas":
		return "Quotas"
	case "cluster":
		return "Cluster"
	case "log":
		return "Logging"
	case "queues", "policies", "topics", "triggers":
		return "Queues and topics"
	case "amqp", "jwt", "mqtt", "sns", "sqs", "stomp":
		return strings.ToUpper(section)
	}
	titles := map[string]string{
		"": "All protocols", "advisory": "Advisories", "bridge": "Bridges", "httpauth": "HTTP authentication",
		"jsonschema": "JSON Schema", "openwire": "OpenWire", "otel": "OpenTelemetry",
	}
	return cmp.Or(titles[f.Section], "Plugin "+f.Section)
}

// SettingHelp describes a key and its allowed values.
func SettingHelp(f configs.Field) string {
	undescribed := func(value string) bool { return !strings.Contains(f.Doc, "'"+value+"'") }
	if slices.ContainsFunc(f.OneOf, undescribed) {
		return f.Help() + " One of: " + strings.Join(f.OneOf, ", ") + "."
	}
	return f.Help()
}

// NewSettingFlags defines --config, --import and --set, and the flags for individual settings, such as --data.
func NewSettingFlags(list []plugins.Plugin) *SettingFlags {
	flags := pflag.NewFlagSet("settings", pflag.ContinueOnError)
	s := &SettingFlags{Flags: flags, Plugins: list, defaults: configs.Default(pluginhost.Sections(list)...)}
	flags.SortFlags = false
	flags.StringVarP(&s.File, "config", "c", os.Getenv("BROKER_CONFIG"),
		"YAML configuration `FILE` (environment: BROKER_CONFIG)")
	flags.StringVar(&s.imported.path, "import", os.Getenv("BROKER_IMPORT"),
		"ElasticMQ or Mosquitto configuration `FILE` to import (environment: BROKER_IMPORT)")
	flags.StringArrayVar(&s.set, "set", nil, "override a setting with `KEY=VALUE`; repeatable")
	for _, f := range s.defaults.Fields() {
		if f.Flag == "" {
			continue
		}
		v := &SettingValue{Field: f, text: f.Readable(f.Default)}
		s.values = append(s.values, v)
		flag := flags.VarPF(v, f.Flag, "", SettingHelp(f))
		if f.Kind == "list" {
			flag.DefValue = strings.ReplaceAll(flag.DefValue, ",", ", ") // lets the help wrap a long list
		}
		flag.Annotations = map[string][]string{GroupAnnotation: {SettingGroup(f)}}
		if f.Kind == "bool" {
			flag.NoOptDefVal = "true"
		}
	}
	return s
}

// AddTo adds the flags to a command.
func (s *SettingFlags) AddTo(cmd *cobra.Command) {
	cmd.Flags().SortFlags = false
	cmd.Flags().AddFlagSet(s.Flags)
	addHelpAll(cmd)
}

// addHelpAll adds --help-all to a command that accepts the node's settings.
func addHelpAll(cmd *cobra.Command) {
	cmd.Flags().BoolFunc(HelpAllFlag, "show the help with the flags of all settings", func(value string) error {
		return cmd.Flags().Set("help", value)
	})
}

// Load reads the settings from the configuration files, the environment and the flags.
func (s *SettingFlags) Load(cmd *cobra.Command) (*configs.Loaded, error) {
	flags := map[string]string{}
	for _, v := range s.values {
		if cmd.Flags().Changed(v.Field.Flag) {
			flags[v.Field.Key] = v.text
		}
	}
	// Leave out the CLI's own variables, or package configs would report them as unknown.
	environ := slices.DeleteFunc(os.Environ(), func(kv string) bool {
		name, _, _ := strings.Cut(kv, "=")
		return slices.Contains(ownVariables(), name)
	})
	sources := configs.Sources{File: s.File, Environ: environ, Set: s.set, Flags: flags}
	return s.imported.load(sources, s.defaults.Sections())
}

// LoadAndCheck loads and validates the settings. It returns all problems joined into one error. To print any warnings,
// it calls the warn function with the writer w.
//
// Do not call it while a node is running, because it overwrites the settings that the plugins hold.
func (s *SettingFlags) LoadAndCheck(
	cmd *cobra.Command, w io.Writer, warn func(io.Writer, *configs.Loaded),
) (*configs.Loaded, error) {
	if cmd.Flags().Changed("data") && cmd.Flags().Changed("memory") {
		return nil, command.Failf(command.ExitUsage, "--data and --memory are mutually exclusive")
	}
	loaded, err := s.Load(cmd)
	for _, v := range s.values {
		if v.uses > 1 && v.Field.Kind == "list" {
			loaded.Warnings = append(loaded.Warnings,
				"only the last --"+v.Field.Flag+" is used; separate several values with commas")
		}
	}
	loaded.Warnings = append(loaded.Warnings, s.unusedAddresses(loaded)...)
	loaded.Warnings = append(loaded.Warnings, s.unusedFiles()...)
	warn(w, loaded)
	if err := errors.Join(err, node.Check(loaded, s.Plugins)); err != nil {
		return nil, command.Fail(command.ExitUsage, summarizeExposure(loaded, err))
	}
	return loaded, nil
}

// summarizeExposure replaces the refusals of several listeners with one, if the setting listen has made an unsecured
// broker public. Someone who has begun to secure the broker still learns what each listener lacks.
func summarizeExposure(loaded *configs.Loaded, err error) error {
	c := loaded.Config
	public := c.CheckExposure(net.JoinHostPort(strings.Trim(c.Listen, "[]"), "0")) != nil
	refusals, others := splitExposure(err)
	if !public || c.Admin.AuthRequired() || refusals < 2 {
		return err
	}
	summary := fmt.Errorf("listen: %s %w without authentication; "+
		"run 'broker init DIR' for a secure configuration, "+
		"or open one listener, as with --sqs-listen 0.0.0.0:9324 --set 'listeners={sqs: {allow_anonymous: true}}'; "+
		"for tests only, --dev opens all listeners and lets anyone erase all data",
		c.Listen, configs.ErrExposed)
	return errors.Join(others, loaded.Locate(summary))
}

// splitExposure counts the joined errors that wrap configs.ErrExposed, and returns the others.
func splitExposure(err error) (refusals int, others error) {
	if !errors.Is(err, configs.ErrExposed) {
		return 0, err
	}
	joined, ok := err.(interface{ Unwrap() []error })
	if !ok {
		return 1, nil
	}
	for _, part := range joined.Unwrap() {
		n, rest := splitExposure(part)
		refusals += n
		others = errors.Join(others, rest)
	}
	return refusals, others
}

// noFile reports whether all settings come from the defaults, the environment and flags.
func (s *SettingFlags) noFile() bool { return s.File == "" && s.imported.path == "" }

// unusedFiles returns a warning for each file that the user may expect the broker to find by itself.
func (s *SettingFlags) unusedFiles() (warnings []string) {
	for _, name := range []string{"broker.yaml", "broker.yml", "leasemq/broker.yaml"} {
		// The file is empty during "broker config show > broker.yaml".
		if info, err := os.Stat(name); s.noFile() && err == nil && info.Size() > 0 {
			warnings = append(warnings, fmt.Sprintf("%s is ignored; to use it, add --config %[1]s", name))
		}
	}
	return warnings
}

// unusedAddresses returns a warning for each address that was chosen for a frontend that does not run.
func (s *SettingFlags) unusedAddresses(loaded *configs.Loaded) (warnings []string) {
	c := loaded.Config
	off := map[string]bool{}
	for _, p := range s.Plugins {
		_, isFrontend := p.(plugins.Frontend)
		off[p.Name()] = isFrontend && len(c.Frontends) > 0 && !slices.Contains(c.Frontends, p.Name())
	}
	for _, f := range c.Fields() {
		if !off[f.Section] || f.Address == "" || f.Text(c) == "" {
			continue
		}
		// A file may repeat the defaults, as the output of "config show" does.
		if f.Text(c) != f.Default || s.Flags.Changed(f.Flag) {
			warnings = append(warnings, fmt.Sprintf("%s (%s) is not used, because frontends does not list %s",
				f.Key, loaded.Origin(f.Key), f.Section))
		}
	}
	return warnings
}

// logWarnings prints warnings in the node's log format, so that a JSON log contains only JSON.
func logWarnings(w io.Writer, loaded *configs.Loaded) {
	if loaded.Config.Log.Format != "json" {
		PrintWarnings(w, loaded)
		return
	}
	log, _ := newLogger(loaded.Config.Log, w)
	for _, warning := range loaded.Warnings {
		log.Warn(warning)
	}
}

// PrintWarnings prints the warnings about a configuration as plain text.
func PrintWarnings(w io.Writer, loaded *configs.Loaded) {
	for _, warning := range loaded.Warnings {
		command.PrintEscaped(w, "warning: %s\n", warning)
	}
}
