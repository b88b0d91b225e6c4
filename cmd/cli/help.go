package cli

import (
	"fmt"
	"slices"
	"strings"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"github.com/leasemq/broker/cmd/cli/internal/command"
	"github.com/leasemq/broker/cmd/cli/internal/serve"
)

// helpWidth is the column at which flag descriptions wrap.
const helpWidth = 100

// flagUsages describes flags as pflag does, but without "[=true|false]" after each Boolean one.
func flagUsages(flags *pflag.FlagSet) string {
	shown := &pflag.FlagSet{SortFlags: flags.SortFlags}
	flags.VisitAll(func(f *pflag.Flag) {
		plain := *f
		if f.Value.Type() == "bool" {
			plain.Value = struct{ pflag.Value }{f.Value} // hides the method IsBoolFlag
		}
		shown.AddFlag(&plain)
	})
	return shown.FlagUsagesWrapped(helpWidth)
}

// newConnectingTopic returns the help topic for the connection flags.
func newConnectingTopic() *cobra.Command {
	example := new(cobra.Command)
	command.AddClient(example)
	return &cobra.Command{
		Use:   "connecting",
		Short: "Every command that connects to a running broker accepts these flags",
		Long: flagUsages(example.PersistentFlags()) + "\n" +
			command.PasswordVariable + " and " + command.TokenVariable + " can hold the secret itself.\n" +
			"After 'broker init DIR', run '. DIR/admin.env' to set the variables.",
	}
}

// printUsage prints the part of the help that follows the description.
func printUsage(cmd *cobra.Command) error {
	var b strings.Builder
	b.WriteString("Usage:\n")
	switch {
	case !cmd.HasSubCommands():
		fmt.Fprintf(&b, "  %s\n", cmd.UseLine())
	case cmd.HasParent():
		fmt.Fprintf(&b, "  %s COMMAND [flags]\n", cmd.CommandPath())
	default:
		fmt.Fprintf(&b, "  %s [COMMAND] [flags]\n", cmd.CommandPath())
	}
	if cmd.HasExample() {
		fmt.Fprintf(&b, "\nExamples:\n%s\n", cmd.Example)
	}
	for _, group := range append(cmd.Groups(), &cobra.Group{Title: "Commands"}) {
		heading := "\n" + group.Title + ":\n"
		if group.ID == otherCommands {
			fmt.Fprintf(&b, "\n%s: %s\n", group.Title, strings.Join(groupNames(cmd, group.ID), ", "))
			continue
		}
		for _, sub := range cmd.Commands() {
			if sub.GroupID == group.ID && sub.IsAvailableCommand() {
				fmt.Fprintf(&b, "%s  %-12s %s\n", heading, sub.Name(), sub.Short)
				heading = ""
			}
		}
	}
	b.WriteString(flagHelp(cmd))
	if cmd.HasSubCommands() {
		if cmd.HasParent() { // the root command's flag help ends with a note, which this line continues
			b.WriteString("\n")
		}
		fmt.Fprintf(&b, "Run '%s COMMAND --help' for details.\n", cmd.CommandPath())
	}
	_, err := fmt.Fprint(cmd.OutOrStderr(), b.String())
	return err
}

// otherCommands is the group of commands whose names need no explanation. The help lists them in one line.
const otherCommands = "Other commands"

func groupNames(cmd *cobra.Command, group string) (names []string) {
	for _, sub := range cmd.Commands() {
		if sub.GroupID == group && sub.IsAvailableCommand() {
			names = append(names, sub.Name())
		}
	}
	return names
}

// flagHelp returns the help text for a command's flags, grouped under headings. There is a flag for nearly every node
// setting, so only --help-all lists them all.
func flagHelp(cmd *cobra.Command) string {
	all := cmd.Flags().Changed(serve.HelpAllFlag)
	footer := ""
	if !all && cmd.Flags().Lookup(serve.HelpAllFlag) != nil {
		footer = fmt.Sprintf("\nRun '%s --help-all' for the flags of all settings.\n", cmd.CommandPath())
		switch {
		case !cmd.HasParent():
			return briefFlagHelp(cmd, []briefGroup{{"Flags", basicFlags}}) + footer
		case cmd.Name() == "serve":
			return briefFlagHelp(cmd, serveFlags(cmd)) + footer
		}
	}
	connects := false
	titles := []string{"Flags"}
	groups := map[string]*pflag.FlagSet{"Flags": {SortFlags: true}}
	cmd.Flags().AddFlagSet(cmd.InheritedFlags())
	cmd.Flags().VisitAll(func(f *pflag.Flag) {
		if f.Annotations[command.ConnectionAnnotation] != nil {
			connects = true
			return
		}
		title := "Flags"
		if group := f.Annotations[serve.GroupAnnotation]; group != nil {
			if !all {
				return
			}
			title = group[0]
		}
		if groups[title] == nil {
			titles = append(titles, title)
			groups[title] = &pflag.FlagSet{}
		}
		groups[title].AddFlag(f)
	})
	var b strings.Builder
	for _, title := range titles {
		if groups[title].HasAvailableFlags() {
			fmt.Fprintf(&b, "\n%s:\n%s", title, flagUsages(groups[title]))
		}
	}
	if connects {
		b.WriteString("\nRun 'broker help connecting' for --admin URL and the login flags.\n")
	}
	return b.String() + footer
}

// briefFlag describes a flag in one line. The flag's full description appears in --help-all.
type briefFlag struct{ name, placeholder, summary string }

type briefGroup struct {
	title string
	flags []briefFlag
}

// basicFlags lists the flags that "broker --help" shows.
var basicFlags = []briefFlag{
	{"config", "FILE", "YAML configuration file"},
	{"frontends", "LIST", "protocols to serve, such as sqs,stomp"},
	{"data", "DIR", "data directory"},
}

// serveFlags lists the flags that "broker serve --help" shows.
func serveFlags(cmd *cobra.Command) []briefGroup {
	addresses := []briefFlag{{"listen", "HOST", "host for addresses that give only a port"}}
	cmd.Flags().VisitAll(func(f *pflag.Flag) {
		if v, ok := f.Value.(*serve.SettingValue); ok && v.Field.Key == v.Field.Section+".listen" {
			summary := "address of the " + v.Field.Section + " frontend"
			if v.Field.OptIn != "" {
				summary += ", usually " + v.Field.OptIn + " (default off)"
			}
			addresses = append(addresses, briefFlag{f.Name, "ADDR", summary})
		}
	})
	return []briefGroup{
		{"Flags", slices.Concat(basicFlags, []briefFlag{
			{"memory", "", "keep all data in memory and lose it on exit"},
			{"sync", "WHEN", "when to fsync: commit, interval or never"},
			{"memory-limit", "SIZE", "memory that the node may use; 0 detects it"},
			{"log-level", "LEVEL", "debug, info, warn or error"},
			{"import", "FILE", "ElasticMQ or Mosquitto configuration file to import"},
			{"set", "KEY=VALUE", "override any setting; repeatable"},
		})},
		{
			"Addresses",
			append(addresses, briefFlag{"admin-listen", "ADDR", "address of the admin API, console and metrics"}),
		},
		{"Security", []briefFlag{
			{"tls-cert", "FILE", "PEM certificate chain for listeners such as --admin-tls-listen"},
			{"tls-key", "FILE", "PEM private key of the certificate"},
			{"users-file", "FILE", "password file, as written by 'broker user add'"},
			{"acl-file", "FILE", "permissions of each user for queues and topics"},
			{"dev", "", "development mode: allow public listeners without authentication"},
		}},
		{"Cluster", []briefFlag{
			{"node", "NAME", "permanent name of this node; omit it to run standalone"},
			{"join", "LIST", "gossip addresses of the nodes, including this one"},
			{"witness", "", "store the replication log but no queues"},
			{"cluster-secret-file", "FILE", "file containing the shared cluster secret"},
			{"cluster-database-url", "URL", "PostgreSQL or MySQL database that holds all data"},
		}},
	}
}

func briefFlagHelp(cmd *cobra.Command, groups []briefGroup) string {
	var b strings.Builder
	for _, group := range groups {
		fmt.Fprintf(&b, "\n%s:\n", group.title)
		for _, brief := range group.flags {
			f := cmd.Flags().Lookup(brief.name)
			if f == nil {
				continue // this build lacks the flag's plugin
			}
			short := ""
			if f.Shorthand != "" {
				short = "-" + f.Shorthand + ","
			}
			fmt.Fprintf(&b, "  %3s --%-25s %s", short, f.Name+" "+brief.placeholder, brief.summary)
			if _, isSetting := f.Value.(*serve.SettingValue); isSetting && brief.placeholder != "" && f.DefValue != "" {
				fmt.Fprintf(&b, " (default %s)", f.DefValue)
			}
			b.WriteString("\n")
		}
	}
	return b.String()
}
