package deploy

import (
	"bytes"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
)

func noError(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// toolOutput runs a program in the repository root and returns its standard output. An error fails the test.
func toolOutput(t *testing.T, name string, args ...string) string {
	t.Helper()
	var stderr bytes.Buffer
	cmd := exec.CommandContext(t.Context(), name, args...)
	cmd.Dir, cmd.Stderr = root, &stderr
	out, err := cmd.Output()
	if err != nil {
		t.Fatalf("%s %q: %v\n%s%s", name, args, err, out, &stderr)
	}
	return strings.TrimSpace(string(out))
}

// putFile writes a file, and creates its directory if necessary.
func putFile(t *testing.T, path string, content []byte, mode os.FileMode) {
	t.Helper()
	noError(t, os.MkdirAll(filepath.Dir(path), 0o755))
	noError(t, os.WriteFile(path, content, mode))
}

// lastWord returns the credential at the end of a command's output.
func lastWord(out string) string {
	out = strings.TrimSpace(out)
	return out[strings.LastIndexAny(out, " \n")+1:]
}
