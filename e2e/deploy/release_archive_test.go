package deploy

import (
	"bytes"
	"debug/buildinfo"
	"encoding/json"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"strings"
	"testing"
)

// release is the output of 'make release'.
type release struct {
	dir     string
	Version string `json:"version"`
}

// artifact returns the name of the archive or package for a platform.
func (r release) artifact(system, arch, extension string) string {
	return fmt.Sprintf("leasemq_%s_%s_%s.%s", r.Version, system, arch, extension)
}

// TestRelease runs 'make release' and checks its output. To check an existing build instead, set LEASEMQ_DIST to the
// absolute path of its directory.
func TestRelease(t *testing.T) {
	r := release{dir: os.Getenv("LEASEMQ_DIST")}
	if r.dir == "" {
		r.dir = strings.TrimSpace(shellOutput(t, root, `make release >&2 && realpath dist`))
	}
	if err := json.Unmarshal([]byte(shellOutput(t, r.dir, "cat metadata.json")), &r); err != nil {
		t.Fatal(err)
	}
	for _, arch := range []string{"amd64", "arm64"} {
		for system, extension := range map[string]string{"linux": "tar.gz", "darwin": "tar.gz", "windows": "zip"} {
			t.Run("archive/"+system+"_"+arch, func(t *testing.T) { checkArchive(t, r, system, arch, extension) })
		}
		t.Run("metadata/"+arch, func(t *testing.T) { checkPackageMetadata(t, r, arch) })
	}
	t.Run("archive/linux_arm", func(t *testing.T) { checkArchive(t, r, "linux", "arm", "tar.gz") })
	t.Run("metadata/arm", func(t *testing.T) { checkPackageMetadata(t, r, "arm") })
	t.Run("install/deb", func(t *testing.T) { checkPackageLifecycle(t, r, debCommands(r)) })
	t.Run("install/rpm", func(t *testing.T) { checkPackageLifecycle(t, r, rpmCommands(r)) })
}

func checkArchive(t *testing.T, r release, system, arch, extension string) {
	name := r.artifact(system, arch, extension)
	verifyChecksum(t, r, name)
	unpack, binary := "tar -xf", "broker"
	if extension == "zip" {
		unpack, binary = "unzip -q", "broker.exe"
	}
	dir := t.TempDir()
	shellOutput(t, dir, unpack+` "$1"`, filepath.Join(r.dir, name))
	dir = filepath.Join(dir, strings.TrimSuffix(name, "."+extension))
	shellOutput(t, dir, "ls LICENSE NOTICE README.md broker.yaml leasemq.service completions/broker.{bash,fish,zsh,ps1}")
	notice := shellOutput(t, dir, "cat NOTICE")
	info, err := buildinfo.ReadFile(filepath.Join(dir, binary))
	if err != nil {
		t.Fatal(err)
	}
	expectText(t, info.String(), "GOOS="+system, "GOARCH="+arch, "CGO_ENABLED=0")
	if arch == "arm" {
		expectText(t, info.String(), "GOARM=6")
	}
	for _, module := range info.Deps {
		if !strings.Contains(notice, module.Path+"@"+module.Version) {
			t.Errorf("NOTICE lacks the license of %s", module.Path)
		}
	}
	if system == runtime.GOOS && arch == runtime.GOARCH {
		expectText(t, shellOutput(t, dir, "./broker version"), "v"+r.Version)
	}
}

func verifyChecksum(t *testing.T, r release, name string) {
	t.Helper()
	shellOutput(t, r.dir, `grep -F "$1" checksums.txt | sha256sum --check --strict`, name)
}

// shellOutput runs a Bash script in dir and returns its standard output. The test stops if any command fails.
func shellOutput(t *testing.T, dir, script string, args ...string) string {
	t.Helper()
	cmd := exec.CommandContext(t.Context(), "bash", append([]string{"-euo", "pipefail", "-c", script, "bash"}, args...)...)
	var stderr bytes.Buffer
	cmd.Dir, cmd.Stderr = dir, &stderr
	out, err := cmd.Output()
	if err != nil {
		t.Fatalf("%s %q: %v\n%s%s", script, args, err, out, &stderr)
	}
	return string(out)
}

// expectText reports each of the wanted strings that text does not contain.
func expectText(t *testing.T, text string, wanted ...string) {
	t.Helper()
	for _, want := range wanted {
		if !strings.Contains(text, want) {
			t.Errorf("%q is missing from:\n%s", want, text)
		}
	}
}
