package adminapi

import (
	"encoding"
	"encoding/json/jsontext"
	"errors"
	"fmt"
	"time"

	"github.com/leasemq/broker/configs"
)

// Duration is a time.Duration written as "30s" or "1h30m".
type Duration time.Duration

// DurationPattern is a regular expression that matches the text of a Duration.
const DurationPattern = `^[-+]?(0|([0-9.]+(ns|us|µs|μs|ms|s|m|h|d|w))+)$`

// MarshalText formats d like [time.Duration.String].
func (d Duration) MarshalText() ([]byte, error) { return []byte(time.Duration(d).String()), nil }

// UnmarshalText parses b with [configs.ParseDuration].
func (d *Duration) UnmarshalText(b []byte) error {
	v, err := configs.ParseDuration(string(b))
	if err != nil {
		return fmt.Errorf("invalid duration %q (use a form such as 30s)", b)
	}
	*d = Duration(v)
	return nil
}

// Time is a time in Unix milliseconds, written as in RFC 3339. Zero means that no time was given.
type Time int64

// MarshalText formats t in UTC.
func (t Time) MarshalText() ([]byte, error) { return time.UnixMilli(int64(t)).UTC().MarshalText() }

// UnmarshalText parses b with [configs.ParseTime], and rounds it up to a millisecond. The result is positive, so that a
// filter never mistakes an early time for an absent one.
func (t *Time) UnmarshalText(b []byte) error {
	v, err := configs.ParseTime(string(b))
	if err != nil {
		return fmt.Errorf("invalid time %.100q: %w", b, err)
	}
	*t = Time(max(v.Add(time.Millisecond-1).UnixMilli(), 1))
	return nil
}

// UnmarshalJSONFrom is like UnmarshalText for a string or a number.
func (t *Time) UnmarshalJSONFrom(d *jsontext.Decoder) error {
	if d.PeekKind() != '0' {
		return errors.ErrUnsupported // selects UnmarshalText
	}
	number, err := d.ReadValue()
	if err != nil {
		return err
	}
	return t.UnmarshalText(number)
}

var (
	_ encoding.TextMarshaler   = Duration(0)
	_ encoding.TextUnmarshaler = (*Duration)(nil)
)

// Error is a failure.
type Error struct {
	Code string `json:"code"` // a stable identifier, such as no_queue
	// An explanation for people. The text can change.
	Message string `json:"message"`
}

// ErrorResponse is the body of an error response.
type ErrorResponse struct {
	Error Error `json:"error"`
}

// CodeStandby is the Error.Code with which a standby on a shared directory responds to every API request.
const CodeStandby = "standby"

// ListCount is the length of a list and the position of a page in it. A list has it only with the parameter count.
type ListCount struct {
	Total   int  `json:"total"`            // matching entries on all pages
	Partial bool `json:"partial,omitzero"` // the list is too long to count, so the total is a lower bound
	Offset  int  `json:"offset"`           // matching entries before this page
	// The after parameter for the previous page. Absent if that is the first page, or if the offset is 0.
	Previous string `json:"previous,omitempty"`
}
