package lint

import (
	"go/ast"
	"go/types"
	"path"
	"slices"
	"strings"
)

// rawInputs lists the ways to get a file or standard input without package textfile.
var rawInputs = []string{
	"os.ReadFile", "os.Open", "fs.ReadFile", "os.Stdin", "std.In", "cmd.InOrStdin",
	"tls.LoadX509KeyPair", "jsonschema.FileLoader",
}

// rawReaders lists the code that may use rawInputs, as "FOLDER/..." or as "FILE FUNCTION".
var rawReaders = []string{
	// These read what the broker or the kernel has written.
	"cluster/internal/peers/...",
	"cluster/replica/...",
	"frontends/admin/internal/openapigen/...",
	"internal/...",
	"node/format5/...",
	"node/internal/filewatch/...",
	"node/offline/...",
	"storage/...",
	"cmd/cli/internal/demo/demo.go poll",
	"cmd/cli/internal/demo/child.go lastLines",
	"cmd/cli/internal/demo/setup.go demoPorts",
	"cmd/cli/internal/setup/convert_source.go definitionKeys",
	"node/addressbook.go read",
	"node/admission.go openDir",
	"node/declared_version.go open",
	"node/resources.go residentBytes",
	"e2e/bench/report.go updateDocumentation",
	"e2e/bench/report.go replaceSection",
	"e2e/bench/spawn.go startBroker",

	// This copies files unchanged.
	"cmd/cli/internal/setup/convert_settings.go readForCopy",

	// These read bytes: the cluster secret, a backup, Mosquitto's database and a message body.
	"cluster/internal/identity/identity.go ReadSecret",
	"cmd/cli/internal/operate/restore.go restore",
	"frontends/mqtt/import.go run",
	"cmd/cli/internal/messaging/message.go readBody",

	// These pass their input to package textfile, or do not read it.
	"cmd/cli/internal/messaging/export.go newQueueImportCommand",
	"cmd/cli/main.go Main",
	"cmd/cli/main.go run",
	"cmd/cli/internal/activemq/document.go readFile",
	"cmd/cli/internal/mosquitto/listeners.go requireFile",
	"plugins/jsonschema/loader.go Load",

	// These read from a terminal.
	"cmd/cli/internal/command/confirm.go Confirm",
	"cmd/cli/internal/access/user_file.go readPassword",
}

// checkTextInput requires that a user's text is read through package textfile, which handles its encoding.
func (in *inspector) checkTextInput(p string, f *ast.File) {
	for _, d := range f.Decls {
		place := p
		if function, ok := d.(*ast.FuncDecl); ok {
			place += " " + function.Name.Name
		}
		isListed := func(r string) bool { return r == place || matchesPattern(r, path.Dir(p)) }
		if slices.ContainsFunc(rawReaders, isListed) {
			continue
		}
		ast.Inspect(d, func(n ast.Node) bool {
			switch n := n.(type) {
			case *ast.CallExpr:
				called := types.ExprString(n.Fun)
				return called != "command.IsTerminal" && !strings.HasPrefix(called, "textfile.")
			case *ast.SelectorExpr:
				name := types.ExprString(n)
				if slices.ContainsFunc(rawInputs, func(input string) bool { return strings.HasSuffix("."+name, "."+input) }) {
					in.reportf("%s: uses %s; read a user's text with package textfile, or add this to rawReaders", place, name)
				}
			}
			return true
		})
	}
}
