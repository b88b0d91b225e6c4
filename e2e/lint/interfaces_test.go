package lint

import (
	"go/ast"
	"go/token"
	"go/types"
	"os"
	"path"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/goccy/go-yaml"

	"github.com/leasemq/broker"
	"github.com/leasemq/broker/configs"
	"github.com/leasemq/broker/node/pluginhost"
)

func TestConfigurationKeys(t *testing.T) {
	fields := configs.Default(pluginhost.Sections(broker.Standard())...).Fields()
	checkList(t, "configuration.txt", settingLines("", fields))
}

// settingLines lists the keys and flags of settings, and the keys of their entries.
func settingLines(prefix string, fields []configs.Field) (lines []string) {
	for _, f := range fields {
		if f.Hidden {
			continue
		}
		key := prefix + f.Key
		lines = append(lines, key)
		if f.Flag != "" {
			lines = append(lines, key+" --"+f.Flag)
		}
		entry := ".NAME."
		if f.Kind == "list" {
			entry = "[]."
		}
		lines = append(lines, settingLines(key+entry, f.Children())...)
	}
	return lines
}

// The test of openapigen checks that the OpenAPI document is current.
func TestRESTRoutes(t *testing.T) {
	type parameter struct{ Name, In string }
	type operation struct{ Parameters []parameter }
	var document struct {
		Paths map[string]struct {
			Parameters                          []parameter
			Get, Head, Put, Post, Patch, Delete *operation
		}
		Components struct {
			Schemas map[string]struct{ Properties map[string]any }
		}
	}
	if err := yaml.Unmarshal([]byte(readText(t, "../../frontends/admin/openapi.yaml")), &document); err != nil {
		t.Fatal(err)
	}
	var lines []string
	for route, item := range document.Paths {
		for method, op := range map[string]*operation{
			"GET": item.Get, "HEAD": item.Head, "PUT": item.Put, "POST": item.Post, "PATCH": item.Patch, "DELETE": item.Delete,
		} {
			if op == nil {
				continue
			}
			lines = append(lines, "route "+route+" "+method)
			for _, p := range slices.Concat(item.Parameters, op.Parameters) {
				if p.In != "path" {
					lines = append(lines, p.In+" "+route+" "+method+" "+p.Name)
				}
			}
		}
	}
	for name, schema := range document.Components.Schemas {
		if strings.HasPrefix(name, "QueueSettings") {
			continue // configuration.txt lists the settings
		}
		for field := range schema.Properties {
			lines = append(lines, "field "+name+"."+field)
		}
	}
	eachSource(t, func(folder string, f *ast.File) {
		for n := range ast.Preorder(f) {
			if call, ok := n.(*ast.CallExpr); ok && len(call.Args) == 2 && strings.HasSuffix(types.ExprString(call.Fun), "ost.Admin") {
				lines = append(lines, "plugin "+folder+" "+types.ExprString(call.Args[0]))
			}
		}
	})
	code := regexp.MustCompile(`http\.Status(\w+), (?:adminapi\.Error\{\s*Code: +)?"([a-z_]+)"`)
	source := readText(t, "../../frontends/admin/errors.go") + readText(t, "../../frontends/admin/auth.go")
	for _, m := range code.FindAllStringSubmatch(source, -1) {
		lines = append(lines, "code "+m[2]+" "+m[1])
	}
	checkList(t, "rest.txt", lines)
}

// Many metrics appear only in a certain role or after a failure, so this test reads their declarations. A plugin's names
// are listed without their prefix. Package e2e/compat checks full names, types and labels on a running broker.
func TestMetricNames(t *testing.T) {
	word := regexp.MustCompile(`^[a-z][a-z0-9_]*[a-z0-9]$`)
	var lines, rows []string
	eachSource(t, func(folder string, f *ast.File) {
		if !slices.ContainsFunc(f.Imports, func(i *ast.ImportSpec) bool { return strings.HasSuffix(i.Path.Value, `/prometheus"`) }) {
			return
		}
		ast.Inspect(f, func(n ast.Node) bool {
			words, help := metricWords(n, word)
			switch {
			case help != "":
				rows = append(rows, metricRow(folder, words[0], words[1:], help))
				lines = append(lines, folder+" "+words[0]+"{"+strings.Join(words[1:], ",")+"}")
			case len(words) > 0: // passed to a helper function, or shared by several metrics
				lines = append(lines, folder+" labels {"+strings.Join(words, ",")+"}")
			}
			return len(words) == 0
		})
	})
	checkList(t, "metrics.txt", lines)
	checkMetricsPage(t, rows)
}

// metricRow returns a metric's row in the reference page, with the prefix that the broker gives to a plugin's metrics.
func metricRow(folder, name string, labels []string, help string) string {
	if !strings.HasPrefix(name, "broker_") {
		name = "broker_" + path.Base(folder) + "_" + name
	}
	if len(labels) > 0 {
		name += "{" + strings.Join(labels, ",") + "}"
	}
	return "| `" + name + "` | " + help + " |\n"
}

// checkMetricsPage compares the rows with the table that ends the reference page. With -update, it rewrites the table.
func checkMetricsPage(t *testing.T, rows []string) {
	const file = "../../docs/reference/metrics.md"
	const header = "| Metric | Description |\n| --- | --- |\n"
	page := readText(t, file)
	introduction, _, _ := strings.Cut(page, header)
	slices.Sort(rows)
	want := introduction + header + strings.Join(slices.Compact(rows), "")
	if page == want {
		return
	}
	if !*update {
		t.Fatal("docs/reference/metrics.md is out of date; run make generate")
	}
	if err := os.WriteFile(file, []byte(want), 0o644); err != nil {
		t.Fatal(err)
	}
}

// metricWords returns the name, labels and help text of a metric if n declares one, that is, if it is a call or a
// literal with a name and one help sentence. If n is only a list of labels, metricWords returns them without help.
func metricWords(n ast.Node, word *regexp.Regexp) (words []string, help string) {
	const maxLabels = 3 // longer lists of words have other purposes
	var parts []ast.Expr
	labels := false
	switch n := n.(type) {
	case *ast.CallExpr:
		parts = slices.Clone(n.Args)
	case *ast.CompositeLit:
		parts = slices.Clone(n.Elts)
		labels = n.Type != nil && slices.Contains([]string{"[]string", "prometheus.Labels"}, types.ExprString(n.Type))
	}
	sentences := 0
	for len(parts) > 0 {
		part := parts[0]
		parts = parts[1:]
		switch part := part.(type) {
		case *ast.CompositeLit:
			parts = slices.Concat(part.Elts, parts)
		case *ast.KeyValueExpr:
			if _, field := part.Key.(*ast.Ident); field {
				parts = slices.Insert(parts, 0, part.Value)
			} else {
				parts = slices.Insert(parts, 0, part.Key)
			}
		case *ast.BinaryExpr:
			if part.Op == token.ADD {
				parts = slices.Insert(parts, 0, part.X, part.Y)
			}
		case *ast.BasicLit:
			text := strings.Trim(part.Value, `"`)
			if part.Kind == token.STRING && word.MatchString(text) {
				words = append(words, text)
			} else if part.Kind == token.STRING {
				help += text
			}
			if strings.HasSuffix(text, ".") {
				sentences++
			}
		}
	}
	if sentences == 1 && len(words) > 0 {
		return words, help
	}
	if labels && len(words) <= maxLabels {
		return words, ""
	}
	return nil, ""
}
