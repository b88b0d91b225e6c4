package configs

import "errors"

// maxNesting limits YAML nesting, because the parser's time and memory are quadratic in the depth. Settings
// need about six levels, and a quoted policy document about twice that.
const maxNesting = 100

var errTooDeep = errors.New("nested too deep")

// checkNesting rejects YAML that is nested deeper than maxNesting.
//
// It runs before the parser, so it only estimates the depth, by counting unclosed brackets and line prefixes such as "-
// ". Brackets in strings and comments are counted too, but real files still stay far below the limit.
func checkNesting(data []byte) error {
	open, dashes, atStart := 0, 0, true
	for i, c := range data {
		switch c {
		case '[', '{':
			open++
		case ']', '}':
			open = max(open-1, 0)
		case '\n', '\r':
			dashes, atStart = 0, true
			continue
		case ' ', '\t':
			continue
		case '-', '?', ':':
			if atStart && (i+1 == len(data) || data[i+1] == ' ' || data[i+1] == '\t') {
				dashes++
			}
		}
		atStart = atStart && (c == '-' || c == '?' || c == ':')
		if open > maxNesting || dashes > maxNesting {
			return errTooDeep
		}
	}
	return nil
}
