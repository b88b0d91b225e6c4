package cli

import (
	"bytes"
	"fmt"
	"io"
	"os"
	"strings"

	"github.com/spf13/cobra"

	"github.com/leasemq/broker/configs"
	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/core/access"
	"github.com/leasemq/broker/core/match"
	"github.com/leasemq/broker/internal/node"
	"github.com/leasemq/broker/plugins"
)

func newACLCommand(std streams, list []plugins.Plugin) *cobra.Command {
	var path, config string
	var user core.Principal
	test := &cobra.Command{
		Use:   "test {read|write|manage topic|queue NAME | bridge}",
		Short: "Show whether the ACL allows an operation, and which rules decide",
		Long: "Reads the ACL file and needs no running broker. Write topics in MQTT syntax, such as home/#.\n" +
			"Exits with status 0 if the operation is allowed, and 5 if it is denied.",
		Example: `  broker acl test --acl-file acl --user ann read topic 'home/#'
  broker acl test --config broker.yaml --user worker manage queue orders
  broker acl test --acl-file acl --user site-eu bridge`,
		Args: func(cmd *cobra.Command, args []string) error {
			if len(args) == 1 && args[0] == "bridge" {
				return nil
			}
			return cobra.ExactArgs(3)(cmd, args)
		},
	}
	test.Flags().StringVar(&path, "acl-file", "", "ACL `FILE` (default: acl_file from the configuration)")
	test.Flags().StringVarP(&config, "config", "c", os.Getenv("BROKER_CONFIG"), "configuration `FILE` (environment: BROKER_CONFIG)")
	test.Flags().StringVar(&user.Name, "user", "", "user `NAME` or access key ID (default: an anonymous client)")
	test.Flags().StringVar(&user.ClientID, "client-id", "", "client `ID`, for rules with %c")
	test.Flags().StringArrayVar(&user.Groups, "group", nil, "`GROUP` that an authenticator assigns to the user; repeatable")
	test.RunE = action(func(_ *cobra.Command, args []string) error {
		if path == "" {
			loaded, err := configs.Load(configs.Sources{File: config, Environ: os.Environ()}, node.Sections(list)...)
			if err != nil {
				return fail(exitUsage, err)
			}
			if path = loaded.Config.ACLFile; path == "" {
				return failf(exitUsage, "no ACL file is configured; use --acl-file or --config")
			}
		}
		text, err := os.ReadFile(path)
		if err != nil {
			return fail(exitUsage, err)
		}
		policy, err := access.Parse(bytes.NewReader(text))
		if err != nil {
			return failf(exitUsage, "%s: %v", path, err)
		}
		rights := policy.Of(user.Name, user.ClientID, user.Groups...)
		decision, operation := rights.ExplainBridge(), "act as a bridge"
		if len(args) == 3 {
			operation = fmt.Sprintf("%s %s %q", args[0], args[1], args[2])
			decision, err = explainAccess(rights, args[0], args[1], args[2])
		}
		if err != nil {
			return fail(exitUsage, err)
		}
		printDecision(std.out, decision, path, strings.Split(string(text), "\n"))
		if !decision.Allowed {
			return failf(exitUnauthorized, "user %q may not %s", user.Name, operation)
		}
		return nil
	})
	cmd := &cobra.Command{Use: "acl", Short: "Test the rules of an ACL file", Args: onlyCommands, RunE: action(needSubcommand)}
	cmd.AddCommand(test)
	return cmd
}

func explainAccess(rights *access.Rights, permission, kind, name string) (d access.Decision, err error) {
	verb := map[string]access.Verb{"read": access.Read, "write": access.Write, "manage": access.Manage}[permission]
	switch {
	case verb == 0:
		return d, fmt.Errorf("invalid permission %q: use read, write or manage", permission)
	case kind == "queue":
		return rights.ExplainQueue(verb, name), nil
	case kind != "topic":
		return d, fmt.Errorf("invalid resource type %q: use topic or queue", kind)
	case match.CheckFilter(name) != nil, verb != access.Read && match.CheckTopic(name) != nil:
		return d, fmt.Errorf("invalid topic %q: wildcards must be whole levels, and are allowed only with read", name)
	}
	if verb == access.Read {
		err = match.CheckFilterSyntax(name)
	}
	return rights.ExplainTopic(verb, name), err
}

func printDecision(w io.Writer, d access.Decision, path string, lines []string) {
	switch {
	case d.Filtered:
		fmt.Fprintln(w, "allowed, but only some topics are delivered")
	case d.Allowed:
		fmt.Fprintln(w, "allowed")
	case len(d.Lines) == 0:
		fmt.Fprintln(w, "denied: no rule allows it")
	default:
		fmt.Fprintln(w, "denied")
	}
	for _, n := range d.Lines {
		fmt.Fprintf(w, "%s:%d: %s\n", path, n, strings.TrimSpace(lines[n-1]))
	}
}
