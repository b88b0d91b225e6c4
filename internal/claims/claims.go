// Package claims reads user names and groups from the claims of a token.
package claims

import (
	"fmt"
	"strings"
)

const maxNameBytes = 128

// UserName returns the value of the given claim, or an error if it is not a valid user name.
func UserName(claims map[string]any, claim string) (string, error) {
	name, _ := Lookup(claims, claim).(string)
	if name == "" || len(name) > maxNameBytes || strings.ContainsRune(name, 0) {
		return "", fmt.Errorf("claim %q must be a name of 1-%d bytes", claim, maxNameBytes)
	}
	return name, nil
}

// Lookup returns the claim with the given name. If no claim has exactly that name, the name is treated as a
// dot-separated path into nested objects, as in realm_access.roles.
func Lookup(claims map[string]any, name string) any {
	if value, ok := claims[name]; ok {
		return value
	}
	outer, rest, _ := strings.Cut(name, ".")
	if nested, ok := claims[outer].(map[string]any); ok {
		return Lookup(nested, rest)
	}
	return nil
}

// Names returns the names in a claim that is either one string or a list of strings.
func Names(claim any) (names []string) {
	list, ok := claim.([]any)
	if !ok {
		list = []any{claim}
	}
	for _, item := range list {
		if name, _ := item.(string); name != "" {
			names = append(names, name)
		}
	}
	return names
}
