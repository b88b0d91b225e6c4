package tier

import (
	"io/fs"
	"os"
	"regexp"
	"slices"
	"strings"
	"testing"
)

// misplaced returns the numbers of the lines that declare a tier anywhere but directly in a test function.
func misplaced(source string) (lines []int) {
	mention := regexp.MustCompile(`\btier\.(Integration|Slow|AcrossShards)\b`)
	inTest := false
	for i, line := range strings.Split(source, "\n") {
		if line == "}" || strings.HasPrefix(line, "func ") {
			inTest = strings.HasPrefix(line, "func Test")
		}
		code, _, _ := strings.Cut(line, "//")
		if !strings.Contains(code, "tier.") {
			continue
		}
		findsSize := inTest && strings.Contains(code, "tier.Size"+"(t, ")
		if strings.Contains(code, "tier.Size") && !findsSize {
			lines = append(lines, i+1)
		}
		if name := mention.FindString(code); name != "" && (!inTest || strings.TrimRight(code, " ") != "\t"+name+"(t)") {
			lines = append(lines, i+1)
		}
	}
	return lines
}

// No target would run a test that "make test" skips and that .ci/tier does not find.
func TestDeclarationsCanBeFound(t *testing.T) {
	repository := os.DirFS("../../..")
	err := fs.WalkDir(repository, ".", func(path string, d fs.DirEntry, err error) error {
		switch {
		case err != nil || path == ".":
			return err
		case d.IsDir() && (strings.HasPrefix(d.Name(), ".") || d.Name() == "node_modules" || path == "internal/testing/tier"):
			return fs.SkipDir
		case d.IsDir() || !strings.HasSuffix(path, ".go"):
			return nil
		}
		source, err := fs.ReadFile(repository, path)
		for _, line := range misplaced(string(source)) {
			t.Errorf("%s:%d: declare the tier on a line of its own, directly in the test function", path, line)
		}
		return err
	})
	if err != nil {
		t.Fatal(err)
	}
}

func TestMisplacedDeclarationsAreReported(t *testing.T) {
	source := strings.Join([]string{
		"func TestA(t *testing.T) {",
		"	tier.Integration(t) // not tier.Slow",
		"	t.Run(name, func(t *testing.T) {",
		"		tier.Slow(t)",
		"	})",
		"}",
		"func helper(t *testing.T) {",
		"	tier.Integration(t)",
		"}",
		"func TestB(t *testing.T) { tier.Slow(t) }",
		"func seeds(t *testing.T) int { return tier.Size[int](t, 1, 9) }",
	}, "\n")
	if got, want := misplaced(source), []int{4, 8, 10, 11}; !slices.Equal(got, want) {
		t.Errorf("got lines %v, want %v", got, want)
	}
}
