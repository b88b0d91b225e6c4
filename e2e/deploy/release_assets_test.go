package deploy

import (
	"strings"
	"testing"
)

// TestReleaseAssets runs .ci/release-assets in a copy of the repository, with its own changelog and build output.
func TestReleaseAssets(t *testing.T) {
	dir := t.TempDir()
	shellOutput(t, root, `cp -r --parents .ci/release-assets deploy/helm "$1"`, dir)
	shellOutput(t, dir, `printf '%s\n' '## 1.2.30' newer '## 1.2.3' '### Added' '[a](docs/build/sqs.md) [b](https://example.org)' '## 1.2.2' older >CHANGELOG.md
		mkdir dist && cd dist && touch leasemq_1.2.{3,4}_linux_amd64.tar.gz{,.sbom.json} && sha256sum leasemq_* >checksums.txt`)
	for tag, want := range map[string]string{"v1.2": "invalid tag", "v1.2.2": "no SBOM", "v1.2.4": "no entry"} {
		expectText(t, shellOutput(t, dir, `! .ci/release-assets "$1" Owner/Repo dist 2>&1`, tag), want)
	}

	shellOutput(t, dir, ".ci/release-assets v1.2.3 Owner/Repo dist")
	dir += "/dist/assets"
	const wantNotes = "### Added\n[a](https://github.com/Owner/Repo/blob/v1.2.3/docs/build/sqs.md) [b](https://example.org)"
	if got := strings.TrimSpace(shellOutput(t, dir, "cat notes.md")); got != wantNotes {
		t.Errorf("the release notes are %q, want %q", got, wantNotes)
	}
	expectText(t, shellOutput(t, dir, "sha256sum --check --strict checksums.txt"), "leasemq-1.2.3.tgz: OK", ".tar.gz: OK", ".sbom.json: OK")
	expectText(t, shellOutput(t, dir, "helm show chart leasemq-1.2.3.tgz && helm show values leasemq-1.2.3.tgz"),
		"\nversion: 1.2.3\n", "appVersion: 1.2.3\n", "image:\n", "  repository: ghcr.io/owner/repo\n  tag: \"1.2.3\"\n")
}

func TestLatestRelease(t *testing.T) {
	dir := t.TempDir()
	shellOutput(t, root, `cp .ci/release-is-latest "$1"`, dir)
	t.Setenv("GIT_CONFIG_GLOBAL", "/dev/null")
	shellOutput(t, dir, "git init && git -c user.name=test -c user.email=test@example.org commit --allow-empty -m first")
	for _, step := range []struct{ tag, want string }{
		{"v0.9.0-rc.1", "true"}, // there is no stable release yet
		{"v0.9.0-rc.2", "true"},
		{"v0.9.0", "true"},
		{"v0.10.0-rc.1", "false"},
		{"v0.10.0", "true"},
		{"v0.9.1", "false"}, // a fix for an older version
	} {
		got := strings.TrimSpace(shellOutput(t, dir, `git tag "$1" && ./release-is-latest "$1"`, step.tag))
		if got != step.want {
			t.Errorf("release-is-latest %s printed %q, want %q", step.tag, got, step.want)
		}
	}
}

func TestReleaseRefusesMovableTags(t *testing.T) {
	const workflow, dockerfile = ".github/workflows/ci.yaml", "deploy/Dockerfile"
	for line, file := range map[string]string{
		"      - uses: owner/action@v1":       workflow,
		"      image: golang:1":               workflow,
		"      BUILDER_IMAGE: moby/buildkit":  workflow,
		"FROM --platform=arm64 debian AS new": dockerfile,
	} {
		dir := t.TempDir()
		shellOutput(t, root, `cp --parents .ci/release-check-pins "$@"`, workflow, dockerfile, dir)
		// Only the images get a digest here, so the actions must be pinned already.
		addDigests := `s|(docker\.io/[^ @]+)\S*|\1@sha256:` + strings.Repeat("0", 64) + "|"
		shellOutput(t, dir, `sed -i -E "$@" && .ci/release-check-pins`, addDigests, workflow, dockerfile)
		expectText(t, shellOutput(t, dir, `echo "$1" >>"$2" && ! .ci/release-check-pins 2>&1`, line, file), line)
	}
}
