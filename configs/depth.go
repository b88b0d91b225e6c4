package configs

import "errors"

// maxNesting limits how deeply YAML may be nested. The parser's time and memory use grow with the square of the depth.
//
// Real settings need about six levels. An SQS policy embedded as a JSON string needs about twelve.
const maxNesting = 100

var errTooDeep = errors.New("nested too deep")

// checkNesting rejects YAML that is nested deeper than maxNesting.
//
// It runs before the parser, so it can only estimate the depth. It counts unclosed brackets, and markers such as list
// dashes at the start of a line.
//
// Brackets in strings and comments are counted too, but real files still stay far below the limit.
func checkNesting(data []byte) error {
	open := 0
	dashes := 0
	atStart := true
	for i, c := range data {
		switch c {
		case '[', '{':
			open++
		case ']', '}':
			open = max(open-1, 0)
		case '\n', '\r':
			dashes = 0
			atStart = true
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
