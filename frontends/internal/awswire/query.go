// Package awswire holds what the SQS and SNS plugins share: the AWS Query protocol, XML and JSON escaping, the rules for
// text, numbers and names, and the calls with which the SQS listener passes requests to SNS.
package awswire

import (
	"bytes"
	"encoding/hex"
	"errors"
)

// MaxQueryFields limits the number of Query parameters. The largest valid SQS batch has fewer than 500.
const MaxQueryFields = 4096

// Query decoding errors.
var (
	ErrQuerySyntax = errors.New("a percent sign is not followed by two hexadecimal digits")
	ErrQueryFields = errors.New("there are too many parameters")
)

// ScanQuery calls visit with the name and value of each parameter in a query string or form body, both still escaped. It
// returns the first error of visit, or ErrQueryFields.
func ScanQuery(form []byte, visit func(name, value []byte) error) error {
	for fields := 0; len(form) > 0; {
		var field []byte
		if field, form, _ = bytes.Cut(form, []byte{'&'}); len(field) == 0 {
			continue
		}
		fields++
		if fields > MaxQueryFields {
			return ErrQueryFields
		}
		name, value, _ := bytes.Cut(field, []byte{'='})
		if err := visit(name, value); err != nil {
			return err
		}
	}
	return nil
}

// AppendUnescaped appends b with %XX and + decoded. The error is ErrQuerySyntax.
func AppendUnescaped(dst, b []byte) ([]byte, error) {
	for i := 0; i < len(b); i++ {
		switch c := b[i]; c {
		case '+':
			dst = append(dst, ' ')
		case '%':
			if i+2 >= len(b) {
				return dst, ErrQuerySyntax
			}
			var d [1]byte
			if _, err := hex.Decode(d[:], b[i+1:i+3]); err != nil {
				return dst, ErrQuerySyntax
			}
			dst = append(dst, d[0])
			i += 2
		default:
			dst = append(dst, c)
		}
	}
	return dst, nil
}
