package cli

import (
	"flag"
	"fmt"
	"os"
	"slices"
	"strings"
	"testing"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"github.com/leasemq/broker"
	"github.com/leasemq/broker/cmd/cli/internal/command"
	"github.com/leasemq/broker/cmd/cli/internal/serve"
	"github.com/leasemq/broker/configs"
	"github.com/leasemq/broker/frontends/admin"
	"github.com/leasemq/broker/node"
	"github.com/leasemq/broker/node/pluginhost"
)

var update = flag.Bool("update", false, "regenerate cli.md, configuration.md and rest-api.md in docs/reference")

func TestCommandReference(t *testing.T) {
	for _, name := range []string{"BROKER_ADMIN", "BROKER_CONFIG", "BROKER_IMPORT"} {
		t.Setenv(name, "") // these variables would change the flag defaults shown in the help
	}
	var b strings.Builder
	topic := newConnectingTopic()
	fmt.Fprintf(&b, "\n## Connection flags\n\n%s.\n\n```\n%s\n```\n", topic.Short, topic.Long)
	root := newRootCommand(command.Streams{}, broker.Standard())
	first := []string{"serve", "init", "status", "pub", "receive", "queue"}
	rank := func(cmd *cobra.Command) int { return slices.Index(append(first, cmd.Name()), cmd.Name()) }
	commands := slices.Clone(root.Commands())
	slices.SortStableFunc(commands, func(a, b *cobra.Command) int { return rank(a) - rank(b) })
	describeCommands(&b, commands, map[string]string{})
	checkGenerated(t, "../../docs/reference/cli.md", b.String())
}

func TestRESTReference(t *testing.T) {
	var tags []string
	rows := map[string]string{}
	for _, op := range admin.Operations() {
		path, isAPI := strings.CutPrefix(op.Path, "/api/v1")
		if !isAPI || op.Tag == "login" {
			continue // health checks and the console's login are only in the OpenAPI document
		}
		if rows[op.Tag] == "" {
			tags = append(tags, op.Tag)
		}
		path = strings.ReplaceAll(path, "...}", "}")
		rows[op.Tag] += fmt.Sprintf("| `%s %s` | %s | %s |\n", op.Method, path, op.Summary, op.Role)
	}
	var b strings.Builder
	for _, tag := range tags {
		title := strings.ToUpper(tag[:1]) + tag[1:]
		fmt.Fprintf(&b, "\n### %s\n\n| Request | Purpose | Role |\n|---|---|---|\n%s", title, rows[tag])
	}
	checkGenerated(t, "../../docs/reference/rest-api.md", b.String())
}

// commonSettings lists the keys that open the reference, each with the reason to change it.
func commonSettings() [][2]string {
	return [][2]string{
		{"frontends", "Choose the protocols"},
		{"listen", "Accept clients from other machines"},
		{"dev", "Allow that without authentication, for tests"},
		{"storage.dir", "Move the data directory"},
		{"storage.in_memory", "Store nothing on disk"},
		{"storage.max_size", "Limit disk use"},
		{"node.memory_limit", "Limit memory use; 0 detects the limit"},
		{"max_message_size", "Allow larger messages"},
		{"queues", "Declare queues"},
		{"policies", "Configure many queues at once"},
		{"tls.cert_file", "Supply a TLS certificate"},
		{"tls.key_file", "Supply its private key"},
		{"users_file", "Require passwords"},
		{"sqs.access_keys", "Require signed SQS requests"},
		{"acl_file", "Restrict what users can do"},
		{"admin.roles.admin", "Require a login for the console and CLI"},
		{"node.name", "Name a cluster node"},
		{"cluster.join", "Find the other nodes"},
		{"cluster.secret_file", "Secure the traffic between nodes"},
		{"log.level", "Log more or less"},
	}
}

func TestConfigurationReference(t *testing.T) {
	var titles []string
	groups := map[string][]configs.Field{}
	byKey := map[string]configs.Field{}
	for _, f := range configs.Default(pluginhost.Sections(broker.Standard())...).Fields() {
		if f.Hidden {
			continue
		}
		title := serve.SettingGroup(f)
		if groups[title] == nil {
			titles = append(titles, title)
		}
		groups[title] = append(groups[title], f)
		byKey[f.Key] = f
	}
	// The node's own sections, whose plugin name is empty, come first.
	slices.SortStableFunc(titles, func(a, b string) int { return strings.Compare(groups[a][0].Section, groups[b][0].Section) })

	var b strings.Builder
	b.WriteString("\n## Common settings\n\n| Key | Default | Change it to |\n|---|---|---|\n")
	for _, common := range commonSettings() {
		f, ok := byKey[common[0]]
		if !ok {
			t.Fatalf("there is no setting %s", common[0])
		}
		fmt.Fprintf(&b, "| [`%s`](#%s) | %s | %s |\n", f.Key, anchor(serve.SettingGroup(f)), defaultCell(f), common[1])
	}
	b.WriteString("\n## Keys\n\n" +
		"A change needs a restart, unless the key is marked *reloads*. With *rereads*, the broker rereads the file,\n" +
		"but a new path needs a restart. So does turning on a plugin. In a cluster, users, access keys, roles,\n" +
		"permissions, quotas and policies need [`broker definitions apply`](cli.md#broker-definitions-apply) instead.\n")
	for _, title := range titles {
		fmt.Fprintf(&b, "\n### %s\n\n| Key | Default | Description |\n|---|---|---|\n", title)
		for _, f := range groups[title] {
			name := "`" + f.Key + "`"
			if f.Flag != "" && f.Flag != strings.NewReplacer(".", "-", "_", "-").Replace(f.Key) {
				name += " (`--" + f.Flag + "`)"
			}
			if f.Reload {
				name += " *reloads*"
			}
			fmt.Fprintf(&b, "| %s%s | %s | %s |\n", name, rereads(f, f.Key), defaultCell(f), settingText(f))
		}
		for _, f := range groups[title] {
			describeItems(&b, f, f.Key, f)
		}
	}
	b.WriteString("\n## Keys of a queue\n\nQueues and policies take these keys.\n\n| Key | Description |\n|---|---|\n")
	for _, f := range configs.QueueFields() {
		fmt.Fprintf(&b, "| `%s` | %s |\n", f.Key, settingText(f))
	}
	checkGenerated(t, "../../docs/reference/configuration.md", b.String())
}

func anchor(heading string) string {
	return strings.NewReplacer(" ", "-", ",", "").Replace(strings.ToLower(heading))
}

// settingText returns a setting's help, with the wildcard * escaped for Markdown.
func settingText(f configs.Field) string { return strings.ReplaceAll(serve.SettingHelp(f), "*", `\*`) }

func defaultCell(f configs.Field) string {
	if f.Default == "" {
		return ""
	}
	return "`" + strings.ReplaceAll(f.Readable(f.Default), ",", ", ") + "`"
}

// rereads returns the mark of a file that a reload rereads. The key is the setting itself or a key nested in it.
func rereads(setting configs.Field, key string) string {
	if !setting.Reload && node.RereadsFiles(setting) && strings.HasSuffix(key, "_file") {
		return " *rereads*"
	}
	return ""
}

// describeItems lists the keys of a list's or a map's items, at any depth.
func describeItems(b *strings.Builder, setting configs.Field, key string, f configs.Field) {
	children := f.Children()
	if key == "queues" || key == "policies" {
		children = children[:len(children)-len(configs.QueueFields())] // these have their own table
	}
	if len(children) == 0 {
		return
	}
	fmt.Fprintf(b, "\nEach entry of `%s` takes:\n\n", key)
	for _, child := range children {
		fmt.Fprintf(b, "- `%s`%s: %s\n", child.Key, rereads(setting, child.Key), settingText(child))
	}
	for _, child := range children {
		describeItems(b, setting, key+"[]."+child.Key, child)
	}
}

// checkGenerated checks that the generated part of a page has the expected text. With -update, it rewrites the page.
func checkGenerated(t *testing.T, path, want string) {
	t.Helper()
	const command = "go test ./cmd/cli -run Reference -update"
	const marker = "<!-- Generated by: " + command + " -->\n"
	const end = "\n<!-- End of the generated part. -->\n"
	page, err := os.ReadFile(path)
	head, got, ok := strings.Cut(string(page), marker)
	got, tail, _ := strings.Cut(got, end)
	switch {
	case !ok:
		t.Fatalf("%s lacks the line %q (read error: %v)", path, marker, err)
	case *update:
		if err := os.WriteFile(path, []byte(head+marker+want+end+tail), 0o644); err != nil {
			t.Fatal(err)
		}
	case got != want:
		t.Errorf("%s is out of date; run %s", path, command)
	}
}

// describeCommands writes a section for each command and subcommand. The map owners records which command first
// described each flag.
func describeCommands(b *strings.Builder, commands []*cobra.Command, owners map[string]string) {
	for _, cmd := range commands {
		if !cmd.IsAvailableCommand() {
			continue
		}
		fmt.Fprintf(b, "\n## %s\n\n%s\n", cmd.CommandPath(), strings.TrimSpace(cmd.Short+".\n"+cmd.Long))
		var code, notes string
		if cmd.Name() == "serve" {
			code = cmd.UseLine() + "\n" + flagHelp(cmd)
		} else if !cmd.HasSubCommands() {
			code, notes = describeFlags(cmd, owners)
		}
		if cmd.HasExample() {
			code += "\nExamples:\n" + cmd.Example
		}
		if code != "" {
			fmt.Fprintf(b, "\n```\n%s\n```\n%s", strings.TrimSpace(code), notes)
		}
		describeCommands(b, cmd.Commands(), owners)
	}
}

// describeFlags returns a command's usage. The notes refer to an earlier command for flags that both share.
func describeFlags(cmd *cobra.Command, owners map[string]string) (usage, notes string) {
	const minShared = 4 // fewer flags are repeated
	usage = strings.TrimSuffix(cmd.UseLine(), " [flags]")
	byOwner := map[string][]*pflag.Flag{}
	cmd.Flags().AddFlagSet(cmd.InheritedFlags())
	cmd.Flags().VisitAll(func(f *pflag.Flag) {
		switch {
		case f.Hidden, f.Annotations[command.ConnectionAnnotation] != nil, f.Annotations[serve.GroupAnnotation] != nil:
		case f.Name == serve.HelpAllFlag:
			notes += "\nIt also takes the flags of all [settings](configuration.md).\n"
		case strings.HasPrefix(f.Usage, "output `FORMAT`"):
			usage += " [-o FORMAT]"
		case f.Name == "yes":
			usage += " [--yes]"
		default:
			id := f.Name + " " + f.Usage
			if owners[id] == "" {
				owners[id] = cmd.CommandPath()
			}
			byOwner[owners[id]] = append(byOwner[owners[id]], f)
		}
	})
	own := &pflag.FlagSet{SortFlags: true}
	for _, owner := range command.SortedKeys(byOwner) {
		var shared []string
		for _, f := range byOwner[owner] {
			if owner == cmd.CommandPath() || len(byOwner[owner]) < minShared {
				own.AddFlag(f)
			} else {
				shared = append(shared, "`--"+f.Name+"`")
			}
		}
		if shared != nil {
			notes += fmt.Sprintf("\nIt shares these flags with [%s](#%s): %s.\n",
				owner, anchor(owner), strings.Join(shared, ", "))
		}
	}
	return usage + "\n" + flagUsages(own), notes
}
