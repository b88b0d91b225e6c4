package peers

import (
	"errors"
	"os"
	"path/filepath"
	"slices"
	"testing"
)

var errCrash = errors.New("simulated crash")

// makeLabeledDir creates a directory tree whose files contain a label.
func makeLabeledDir(t *testing.T, path, what string) {
	t.Helper()
	if err := os.MkdirAll(filepath.Join(path, "sub"), 0o700); err != nil {
		t.Fatal(err)
	}
	for _, name := range []string{"what", "sub/what"} {
		if err := os.WriteFile(filepath.Join(path, name), []byte(what), 0o600); err != nil {
			t.Fatal(err)
		}
	}
}

// readLabel returns the label of the directory at path, or "" if it does not exist.
func readLabel(t *testing.T, path string) string {
	t.Helper()
	if _, err := os.Lstat(path); errors.Is(err, os.ErrNotExist) {
		return ""
	}
	a, err := os.ReadFile(filepath.Join(path, "what"))
	b, berr := os.ReadFile(filepath.Join(path, "sub/what"))
	if err = errors.Join(err, berr); err != nil || string(a) != string(b) {
		t.Fatalf("%s is incomplete: %v", path, err)
	}
	return string(a)
}

// Replacing the store directory takes several steps, and so does finishing an interrupted replacement. The test tries
// every combination of a crash during the replacement and a second crash during the recovery.
func TestReplaceSurvivesCrashAtEachStep(t *testing.T) {
	for _, old := range []bool{true, false} {
		var steps []string
		for first := 0; ; first++ {
			ended := false
			for second := 0; ; second++ {
				parent := t.TempDir()
				dir, with := filepath.Join(parent, "store"), filepath.Join(parent, "fetched")
				if old {
					makeLabeledDir(t, dir, "old")
				}
				makeLabeledDir(t, dir+oldSuffix, "older") // left by an earlier replacement
				makeLabeledDir(t, with, "new")
				if !old {
					if err := os.RemoveAll(dir + oldSuffix); err != nil {
						t.Fatal(err)
					}
				}
				n := 0
				endAt := func(last int) func(string) error {
					n = 0
					return func(name string) error {
						n++
						if n > last {
							if !slices.Contains(steps, name) {
								steps = append(steps, name)
							}
							return errCrash
						}
						return nil
					}
				}
				err := replace(dir, with, endAt(first))
				ended = err == nil
				if err != nil && !errors.Is(err, errCrash) {
					t.Fatalf("crash at step %d: %v", first, err)
				}
				decided := readLabel(t, with) == ""
				err = finishReplace(dir, endAt(second))
				if err != nil && !errors.Is(err, errCrash) {
					t.Fatalf("crashes at steps %d and %d: %v", first, second, err)
				}
				finished := err == nil
				if err := FinishReplace(dir); err != nil {
					t.Fatalf("crashes at steps %d and %d: %v", first, second, err)
				}
				want := "new"
				if !decided {
					want = map[bool]string{true: "old", false: ""}[old]
				}
				if got := readLabel(t, dir); got != want {
					t.Errorf("after crashes at replacement step %d and recovery step %d, the directory has the %q contents, want %q", first, second, got, want)
				}
				if !isEmpty(t, dir+nextSuffix) || !isEmpty(t, dir+oldSuffix) {
					t.Errorf("crashes at steps %d and %d: temporary directories remain", first, second)
				}
				if finished {
					break
				}
			}
			if ended {
				break
			}
		}
		want := []string{"begin", "decided", "cleared", "aside", "in place"}
		if !old {
			want = []string{"begin", "decided", "in place"}
		}
		if !slices.Equal(steps, want) {
			t.Errorf("steps %q, want %q", steps, want)
		}
	}
}

func TestReplaceSupersedesPendingReplacement(t *testing.T) {
	parent := t.TempDir()
	dir := filepath.Join(parent, "store")
	makeLabeledDir(t, dir, "old")
	makeLabeledDir(t, dir+nextSuffix, "decided before")
	makeLabeledDir(t, dir+oldSuffix, "older")
	makeLabeledDir(t, filepath.Join(parent, "fetched"), "new")
	if err := Replace(dir, filepath.Join(parent, "fetched")); err != nil {
		t.Fatal(err)
	}
	if got := readLabel(t, dir); got != "new" || !isEmpty(t, dir+nextSuffix) || !isEmpty(t, dir+oldSuffix) {
		t.Errorf("the directory has the %q contents, want the new contents and no temporary directories", got)
	}
}

func TestReplaceRejectsInvalidPaths(t *testing.T) {
	parent := t.TempDir()
	dir := filepath.Join(parent, "store")
	makeLabeledDir(t, dir, "old")
	file := filepath.Join(parent, "file")
	if err := os.WriteFile(file, nil, 0o600); err != nil {
		t.Fatal(err)
	}
	for _, with := range []string{filepath.Join(parent, "nothing"), file, dir, dir + nextSuffix} {
		if err := Replace(dir, with); err == nil || readLabel(t, dir) != "old" {
			t.Errorf("Replace with invalid path %s returned %v, want an error and an unchanged directory", with, err)
		}
	}
	if err := os.Rename(dir, dir+oldSuffix); err != nil {
		t.Fatal(err)
	}
	if err := FinishReplace(dir); err == nil || readLabel(t, dir+oldSuffix) != "old" {
		t.Errorf("FinishReplace after a manual move returned %v, want an error and the old data kept", err)
	}
	if err := FinishReplace(filepath.Join(parent, "other")); err != nil {
		t.Errorf("FinishReplace of a missing directory: %v", err)
	}
}
