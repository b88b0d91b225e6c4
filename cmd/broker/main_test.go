package main

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
)

// A workspace ignores the godebug directive in go.mod, as "go install ...@VERSION" does.
func TestNegativeSerialNumbersAreAllowedWithoutGoMod(t *testing.T) {
	root, err := filepath.Abs("../..")
	if err != nil {
		t.Fatal(err)
	}
	workspace := filepath.Join(t.TempDir(), "go.work")
	if err := os.WriteFile(workspace, fmt.Appendf(nil, "go 1.27.0\nuse %q\n", root), 0o600); err != nil {
		t.Fatal(err)
	}
	list := exec.Command("go", "list", "-f", "{{.DefaultGODEBUG}}")
	list.Env = append(os.Environ(), "GOWORK="+workspace)
	if out, err := list.CombinedOutput(); err != nil || !strings.Contains(string(out), "x509negativeserial=1") {
		t.Errorf("got %q, error %v", out, err)
	}
}
