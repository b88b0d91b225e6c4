package admin

import (
	"fmt"
	"strings"
	"time"
)

// kindNames lists the API names of settings.QueueKind, indexed by value.
var kindNames = []string{"standard", "fifo", "priority", "memory"}

// enumName returns the name of an enum value. A value without a name is formatted as a number.
func enumName[T ~uint8](n T, names []string) string {
	if int(n) < len(names) {
		return names[n]
	}
	return fmt.Sprint(uint8(n))
}

// parseEnum converts the enum name s to its value, which is the index of s in names. It returns an error if s is not in
// names. The key argument is the JSON field that s came from, and is used only in the error text.
func parseEnum[T ~uint8](key, s string, names []string) (T, error) {
	for i, name := range names {
		if s == name {
			return T(i), nil
		}
	}
	return 0, fmt.Errorf("invalid %s %q: use one of %s", key, s, strings.Join(names, ", "))
}

// fromMillis converts Unix milliseconds to a UTC time; 0 becomes the zero time. Times after the year 9999, which JSON
// cannot represent, become the end of that year.
func fromMillis(ms int64) time.Time {
	if ms == 0 {
		return time.Time{}
	}
	const endOf9999 = 253402300799999
	return time.UnixMilli(min(ms, endOf9999)).UTC()
}
