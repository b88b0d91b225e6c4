package harness

import (
	"cmp"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
)

// EarlierBroker builds the broker that an upgrade starts from, and returns the path of the binary.
// LEASEMQ_UPGRADE_FROM names another revision, or the absolute path of a binary.
func EarlierBroker(t *testing.T) string {
	t.Helper()
	base := os.Getenv("LEASEMQ_UPGRADE_FROM")
	if base == "" {
		base = upgradeBase(t)
	}
	t.Logf("upgrading from %s", base)
	if filepath.IsAbs(base) {
		return base
	}
	dir := t.TempDir()
	archive := filepath.Join(dir, "source.tar")
	binary := filepath.Join(dir, "broker")
	RunAtRoot(t, "git", "archive", "--output", archive, base)
	RunAtRoot(t, "tar", "-xf", archive, "-C", dir)
	RunAtRoot(t, "go", "build", "-C", dir, "-trimpath", "-buildvcs=false", "-o", binary, "./cmd/broker")
	return binary
}

// untaggedRelease is the revision of v0.2.0, which has no tag.
const untaggedRelease = "5741b46a"

// upgradeBase returns the latest release before HEAD.
func upgradeBase(t *testing.T) string {
	t.Helper()
	if RunAtRoot(t, "git", "rev-parse", "--is-shallow-repository") != "false" {
		t.Fatal(`cannot find the revision to upgrade from in a shallow clone: run "git fetch --unshallow --tags"`)
	}
	tags := RunAtRoot(t, "git", "tag", "--list", "--no-column", "--sort=-version:refname", "--merged", "HEAD", "--no-contains", "HEAD")
	release := regexp.MustCompile(`(?m)^v[0-9.]+$`).FindString(tags) // skip prereleases, which most users never run
	return cmp.Or(release, untaggedRelease)
}

// RunAtRoot runs a command in the root of the repository, with cgo disabled, and returns its standard output.
func RunAtRoot(t *testing.T, name string, args ...string) string {
	t.Helper()
	var stderr strings.Builder
	cmd := exec.CommandContext(t.Context(), name, args...)
	cmd.Dir = "../.."
	cmd.Env = append(os.Environ(), "CGO_ENABLED=0")
	cmd.Stderr = &stderr
	out, err := cmd.Output()
	if err != nil {
		t.Fatalf("%s %q: %v\n%s", name, args, err, &stderr)
	}
	return strings.TrimSpace(string(out))
}
