package configs

import (
	"fmt"
	"reflect"
	"regexp"
	"strings"
	"unicode"
)

// variableShapes matches the ways in which shells and template engines refer to a variable. A password can start with $
// too, so that form needs a typical name.
const variableShapes = `\$\{[A-Za-z_][^{}]*\}+|\$\([A-Za-z_][^()]*\)|\$?\{\{.+\}\}|<%=.+%>|#\{[\w.]+\}#?|%[A-Z_][A-Z_]\w+%|` +
	`\$(?i:env):\w+|\$[A-Z][A-Z0-9]*(_[A-Z0-9]+)+|\$[A-Z]*(PASSWORD|PASSWD|PASS|PWD|PW|SECRET|TOKEN|KEY)|` +
	`\$[a-z_]*(password|passwd|_pass|_pwd?|secret|token)|<(?i:[a-z _-]*(password|secret|token|key)[a-z _-]*)>`

var (
	// secretVariable matches a variable that is a whole secret or a whole part of a URL or a header, and ${NAME} anywhere.
	secretVariable = regexp.MustCompile(`(^|[\s:=/@])(` + variableShapes + `)($|[\s:,/@&?])|\$\{[A-Z_][A-Z0-9_]+\}`)
	// pathVariable matches a path that only a shell would complete.
	pathVariable = regexp.MustCompile(`^(~|\$[A-Za-z_{(]|%\w+%)|\$\{\w[^{}]*\}|/\$[A-Z_]+(/|$)|\{\{.+\}\}`)
)

// CheckPath returns an error if a path relies on the expansion of ~ or of a variable, or has a control character.
func CheckPath(path string) error {
	if strings.ContainsFunc(path, unicode.IsControl) { // YAML reads "C:\temp" as C:, a tab and "emp"
		return fmt.Errorf("the path %q contains a control character; write backslashes in single quotes", path)
	}
	if pathVariable.MatchString(path) && !strings.HasPrefix(path, "./") {
		return fmt.Errorf("~ and variables are not expanded in %q: write the full path, or start it with ./ "+
			"if that is its real name", path)
	}
	return nil
}

// IsPath reports whether the setting names a file or a directory.
func (f Field) IsPath() bool {
	name := "_" + f.name()
	return f.path || strings.HasSuffix(name, "_file") || strings.HasSuffix(name, "_dir")
}

// unexpandedSecrets refuses a secret that is the name of a variable, because anyone could guess it. A secret that has
// its own file is taken as it is.
func (k *checker) unexpandedSecrets(c Config) {
	c.walk(walker{visit: func(f Field, key string, v, owner reflect.Value) {
		v = reflect.Indirect(v)
		isSecret := f.secret || f.isSecretURL()
		if !isSecret || v.Kind() != reflect.String || !secretVariable.MatchString(v.String()) {
			return
		}
		if f.secretFile(owner) != "" || c.valueFiles[key] != "" {
			return
		}
		setting, _, _ := strings.Cut(key, "[")
		advice := "set the value in the environment variable " + envName(setting)
		if f.fileIndex != nil || key == "cluster.secret" {
			advice = "use " + f.name() + "_file, or " + advice
		}
		k.fail(key, "the value looks like a placeholder, but variables are not expanded; %s", advice)
	}})
}
