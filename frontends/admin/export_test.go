package admin

// MappedErrors returns the errors in errorTable.
func MappedErrors() []error {
	var out []error
	for _, e := range errorTable() {
		out = append(out, e.err)
	}
	return out
}
