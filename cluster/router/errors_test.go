package router

import (
	"errors"
	"fmt"
	"go/ast"
	"go/parser"
	"go/token"
	"os"
	"strings"
	"testing"

	"github.com/leasemq/broker/core"
)

func TestErrorsKeepTheirIdentityAcrossALink(t *testing.T) {
	all := append(sentinels(), core.ErrCopyRefused)
	for _, sentinel := range all {
		for _, sent := range []error{sentinel, fmt.Errorf("queue %q: %w", "q", sentinel)} {
			got := encodeError(1, sent, nil).decode()
			for _, target := range all {
				if errors.Is(got, target) != errors.Is(sent, target) || got.Error() != sent.Error() {
					t.Errorf("%q arrived as %q, and differs in whether it matches %q", sent, got, target)
				}
			}
		}
	}
	if got := encodeError(1, core.ErrNotPrimary, core.ErrOutcomeUnknown).decode(); errors.Is(got, core.ErrNotPrimary) || !errors.Is(got, core.ErrOutcomeUnknown) {
		t.Errorf("the failover of another shard arrived as %q", got)
	}
}

func TestEveryCoreErrorCrossesALink(t *testing.T) {
	own, err := os.ReadFile("errors.go")
	if err != nil {
		t.Fatal(err)
	}
	file, err := parser.ParseFile(token.NewFileSet(), "../../core/errors.go", nil, 0)
	if err != nil {
		t.Fatal(err)
	}
	ast.Inspect(file, func(n ast.Node) bool {
		if spec, ok := n.(*ast.ValueSpec); ok && spec.Names[0].IsExported() && !strings.Contains(string(own), "core."+spec.Names[0].Name) {
			t.Errorf("errors.go does not handle core.%s", spec.Names[0].Name)
		}
		return true
	})
}
