package docs

import (
	"fmt"
	"os"
	"path"
	"regexp"
	"strings"
	"testing"
)

// linkTargets is the set of all Markdown headings, each in the form "docs/PAGE#ANCHOR".
type linkTargets map[string]bool

// findTargets returns the anchor of every Markdown heading. It follows GitHub's rules: "Dead letters" becomes
// #dead-letters, and a second heading with the same text becomes #dead-letters-1.
func findTargets(t *testing.T) linkTargets {
	heading := regexp.MustCompile(`(?m)^#+ (.+)$`)
	punctuation := regexp.MustCompile(`[^\pL\pN _-]`)
	targets := linkTargets{}
	for _, page := range findFiles(t, ".md") {
		prose, _ := parsePage(t, page)
		for _, m := range heading.FindAllStringSubmatch(prose, -1) {
			base := page + "#" + strings.ReplaceAll(punctuation.ReplaceAllString(strings.ToLower(m[1]), ""), " ", "-")
			target := base
			for i := 1; targets[target]; i++ {
				target = fmt.Sprintf("%s-%d", base, i)
			}
			targets[target] = true
		}
	}
	return targets
}

// verify fails the test if a link is broken. The target is a repository path, optionally followed by "#anchor".
func (l linkTargets) verify(t *testing.T, source, target string) {
	t.Helper()
	file, _, hasAnchor := strings.Cut(target, "#")
	if _, err := os.Stat(path.Join(root, file)); err != nil {
		t.Errorf("%s refers to missing file %s", source, file)
	} else if hasAnchor && path.Ext(file) == ".md" && !l[target] {
		t.Errorf("%s refers to missing heading %s", source, target)
	}
}

func TestRelativeLinksResolve(t *testing.T) {
	targets, checked := findTargets(t), 0
	link := regexp.MustCompile(`\]\(([^):\s]+)\)`) // a target with a colon, such as https://..., does not match
	for _, page := range findFiles(t, ".md") {
		prose, _ := parsePage(t, page)
		for _, m := range link.FindAllStringSubmatch(prose, -1) {
			target := path.Join(path.Dir(page), m[1])
			if m[1][0] == '#' {
				target = page + m[1]
			}
			targets.verify(t, page, target)
			checked++
		}
	}
	if checked == 0 {
		t.Error("found no links")
	}
}

func TestPagesMentionedInSourcesExist(t *testing.T) {
	targets, checked := findTargets(t), 0
	mention := regexp.MustCompile(`docs/[\w/-]+\.md(#[\w-]+)?`)
	sources := append(findFiles(t, ".go"), findFiles(t, ".yaml")...)
	for _, file := range append(sources, "docs/site/assets/keywords.js") {
		for _, target := range mention.FindAllString(readFile(t, file), -1) {
			targets.verify(t, file, target)
			checked++
		}
	}
	if checked == 0 {
		t.Error("found no references to documentation pages")
	}
}
