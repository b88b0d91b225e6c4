package cli

import (
	"context"
	"fmt"
	"io"
	"net"
	"regexp"
	"strings"
	"testing"

	"github.com/leasemq/broker"
	"github.com/leasemq/broker/cmd/cli/internal/command"
	"github.com/leasemq/broker/plugins"
)

// acme is a third-party frontend whose settings omit the optional "address" struct tag.
type acme struct {
	config struct {
		Upstream string `yaml:"upstream"`
		Bind     string `yaml:"bind"`
		Port     uint16 `yaml:"port"`
	}
}

func newAcme() *acme {
	p := &acme{}
	p.config.Upstream, p.config.Bind, p.config.Port = ":7000", ":7000", 7001
	return p
}

func (*acme) Name() string            { return "acme" }
func (p *acme) Config() any           { return &p.config }
func (*acme) Init(plugins.Host) error { return nil }

func (p *acme) Listeners() []plugins.Listener {
	return []plugins.Listener{{Name: "acme", Address: p.config.Bind}, {Name: "acme_stats", Address: fmt.Sprint(":", p.config.Port)}}
}

func (*acme) Serve(ctx context.Context, _ plugins.Broker, _ map[string]net.Listener) error {
	<-ctx.Done()
	return nil
}

// withConfig wraps the acme test plugin and gives it a different settings struct.
type withConfig struct {
	*acme
	settings any
}

func (p withConfig) Config() any { return p.settings }

func wantMatches(t *testing.T, text string, patterns ...string) {
	t.Helper()
	for _, pattern := range patterns {
		if !regexp.MustCompile(pattern).MatchString(text) {
			t.Errorf("no match for %s in:\n%s", pattern, text)
		}
	}
}

func helpText(t *testing.T, args string, extra ...plugins.Plugin) string {
	var out strings.Builder
	run(t.Context(), strings.Fields(args), command.Streams{Out: &out, Err: io.Discard}, append(broker.Standard(), extra...)...)
	return out.String()
}

func TestHelpFitsOnTwoScreens(t *testing.T) {
	for _, name := range []string{"", "serve", "config check", "config show"} {
		text := helpText(t, name+" --help")
		if n := strings.Count(text, "\n"); n > 48 || regexp.MustCompile(`.{101}`).MatchString(text) {
			t.Errorf("broker %s --help has %d lines, want at most 48 of at most 100 columns:\n%s", name, n, text)
		}
		wantMatches(t, text, `-c, --config FILE`, `--help-all`)
		wantMatches(t, helpText(t, name+" --help-all", newAcme()),
			`Storage:\n +--data`, `SQS:\n +--sqs-listen`, `Plugin acme:\n +--acme-upstream`, `\(default\s+4GiB\)`)
	}
}

func TestHelpListsCommandsAndCommonFlags(t *testing.T) {
	wantMatches(t, helpText(t, "--help"), `Examples:\n  broker `, `Server commands:\n  acl`, `Messaging commands:\n  bridge`, `--frontends`)
	serveHelp := helpText(t, "serve --help")
	wantMatches(t, serveHelp, `--mqtt-listen ADDR .*\(default :1883\)`)
	for _, group := range serveFlags(newRootCommand(command.Streams{}, broker.Standard())) {
		for _, f := range group.flags {
			wantMatches(t, serveHelp, ` --`+f.name+` `)
		}
	}
}

func TestRootCommandStartsOnlySelectedFrontends(t *testing.T) {
	ctx, stop := context.WithCancel(t.Context())
	out := &stopAt{word: "msg=ready", stop: stop}
	args := strings.Fields("--memory --frontends sqs,acme --sqs-listen :0 --admin-listen :0 --acme-bind :0 --acme-port 0")
	run(ctx, args, command.Streams{Err: out}, append(broker.Standard(), newAcme())...)
	wantMatches(t, out.text.String(), `orders\n  ACME +\S+:\d+\n +\S+ \(acme_stats\)\n  Admin`, `acme=\S+ acme_stats=\S+ admin=\S+ sqs=\S+\n`)
}

func TestInvalidPluginSettingsAreStartupErrors(t *testing.T) {
	for want, settings := range map[string]any{
		"--config, which is reserved": &struct {
			A string `yaml:"a" flag:"config"`
		}{},
		"unsupported type chan int": &struct {
			A chan int `yaml:"a"`
		}{},
	} {
		var out strings.Builder
		if code := run(t.Context(), []string{"version"}, command.Streams{Out: io.Discard, Err: &out}, withConfig{newAcme(), settings}); code != command.ExitUsage {
			t.Errorf("exit code %d, want %d", code, command.ExitUsage)
		}
		wantMatches(t, out.String(), "acme", want)
	}
}
