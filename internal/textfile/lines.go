package textfile

import (
	"bufio"
	"bytes"
)

// ScanLines returns a split function for one [bufio.Scanner]. A line ends with LF, CRLF or CR, as in [NormalizeLines].
//
// Unlike [bufio.ScanLines], it does not search the whole line again after each read, which takes quadratic time for a long
// line from a pipe.
func ScanLines() bufio.SplitFunc {
	searched := 0
	return func(data []byte, atEOF bool) (int, []byte, error) {
		i := bytes.IndexAny(data[searched:], "\r\n")
		end := searched + i
		if i < 0 {
			end = len(data)
		}
		mayContinue := i < 0 || string(data[end:]) == "\r" // an LF may follow
		if len(data) == 0 || (mayContinue && !atEOF) {
			searched = end
			return 0, nil, nil
		}
		searched = 0
		if bytes.HasPrefix(data[end:], []byte("\r\n")) {
			return end + 2, data[:end], nil
		}
		return min(end+1, len(data)), data[:end], nil
	}
}
