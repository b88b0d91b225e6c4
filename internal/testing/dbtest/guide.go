package dbtest

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
)

const guidePath = "docs/deploy/database.md"

// guideSection returns the text below a heading of the database guide.
func guideSection(t testing.TB, heading string) string {
	t.Helper()
	dir, err := os.Getwd()
	if err != nil {
		t.Fatal(err)
	}
	text, err := os.ReadFile(filepath.Join(dir, guidePath))
	for err != nil && dir != filepath.Dir(dir) {
		dir = filepath.Dir(dir)
		text, err = os.ReadFile(filepath.Join(dir, guidePath))
	}
	_, section, found := strings.Cut(string(text), "\n## "+heading+"\n")
	if !found {
		t.Fatalf("%s has no section %q (error %v)", guidePath, heading, err)
	}
	section, _, _ = strings.Cut(section, "\n## ")
	return section
}

// GuideSQL returns the SQL below a heading of the database guide, one statement per line, with the given password.
func GuideSQL(t testing.TB, heading, password string) string {
	t.Helper()
	_, block, _ := strings.Cut(guideSection(t, heading), "```sql\n")
	block, _, _ = strings.Cut(block, "```")
	return strings.ReplaceAll(block, "change-me", password)
}

// RunGuideCommand runs, in dir, the line of the database guide that calls a backup or restore program. It looks for the
// program in bin first. The environment variables select the server and the user.
func (s *Server) RunGuideCommand(dir, bin, program string, env ...string) error {
	for line := range strings.Lines(guideSection(s.T, "Back up and restore")) {
		if !strings.HasPrefix(line, program+" ") {
			continue
		}
		cmd := exec.CommandContext(s.T.Context(), "sh", "-c", line)
		cmd.Dir = dir
		cmd.Env = append(env, "PATH="+bin+":"+os.Getenv("PATH"))
		if out, err := cmd.CombinedOutput(); err != nil {
			return fmt.Errorf("%s: %w: %s", program, err, out)
		}
		return nil
	}
	return fmt.Errorf("%s does not run %s", guidePath, program)
}
