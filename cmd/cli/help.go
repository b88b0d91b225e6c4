package cli

import (
	"fmt"
	"slices"
	"strings"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"
)

// helpWidth is the column at which flag descriptions wrap.
const helpWidth = 100

// groupAnnotation is the key of a pflag annotation. Its value is the heading under which the help lists the flag.
const groupAnnotation = "group"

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

// flagHelp returns the help text for a command's flags, grouped under headings. There is a flag for nearly every node
// setting, so only "broker serve --help" lists them all. "broker --help" lists just the common settings.
func flagHelp(cmd *cobra.Command) string {
	titles, groups := []string{"Flags"}, map[string]*pflag.FlagSet{"Flags": {SortFlags: true}}
	footer := ""
	cmd.Flags().AddFlagSet(cmd.InheritedFlags())
	cmd.Flags().VisitAll(func(f *pflag.Flag) {
		title, group := "Flags", f.Annotations[groupAnnotation]
		switch {
		case group == nil:
		case cmd.Name() == "serve":
			title = group[0]
		case cmd.HasParent() || !slices.Contains([]string{"data", "memory", "frontends"}, f.Name):
			footer = "\nEvery setting listed by 'broker serve --help' is also accepted.\n"
			return
		}
		if groups[title] == nil {
			titles, groups[title] = append(titles, title), &pflag.FlagSet{}
		}
		groups[title].AddFlag(f)
	})
	var b strings.Builder
	for _, title := range titles {
		if groups[title].HasAvailableFlags() {
			fmt.Fprintf(&b, "\n%s:\n%s", title, groups[title].FlagUsagesWrapped(helpWidth))
		}
	}
	return b.String() + footer
}
