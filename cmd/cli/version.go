package cli

import (
	"runtime"
	"runtime/debug"

	"github.com/spf13/cobra"

	"github.com/leasemq/broker/cmd/cli/internal/command"
)

// Release builds set these variables with linker flags.
var (
	version  = ""
	revision = ""
)

// build describes the binary.
type build struct {
	Version  string `json:"version"`
	Revision string `json:"revision,omitempty"`
	Modified bool   `json:"modified,omitempty"` // built with uncommitted changes
	Go       string `json:"go"`
	Platform string `json:"platform"`
}

// thisBuild returns the version set by the linker, falling back to Go's embedded build information.
func thisBuild() build {
	b := build{
		Version:  version,
		Revision: revision,
		Go:       runtime.Version(),
		Platform: runtime.GOOS + "/" + runtime.GOARCH,
	}
	info, ok := debug.ReadBuildInfo()
	if !ok {
		return b.withDefaultVersion()
	}
	if b.Version == "" && info.Main.Version != "(devel)" {
		b.Version = info.Main.Version
	}
	for _, s := range info.Settings {
		switch {
		case s.Key == "vcs.revision" && b.Revision == "":
			b.Revision = s.Value
		case s.Key == "vcs.modified":
			b.Modified = s.Value == "true"
		}
	}
	return b.withDefaultVersion()
}

// withDefaultVersion sets an empty version to "devel".
func (b build) withDefaultVersion() build {
	if b.Version == "" {
		b.Version = "devel"
	}
	return b
}

func newVersionCommand(std command.Streams) *cobra.Command {
	cmd := &cobra.Command{Use: "version", Short: "Print version information", Args: cobra.NoArgs}
	out := command.AddOutput(cmd, std.Out, "table")
	cmd.RunE = command.Action(func(*cobra.Command, []string) error {
		b := thisBuild()
		t := command.Table{}
		t.Add("broker", b.Version, b.Go, b.Platform)
		return out.Show(b, t, b.Version)
	})
	return cmd
}
