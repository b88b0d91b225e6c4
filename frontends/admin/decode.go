package admin

import (
	"encoding/json/jsontext"
	"encoding/json/v2"
	"errors"
	"fmt"
	"strings"
	"time"

	"github.com/leasemq/broker/configs"
	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/core/message"
	"github.com/leasemq/broker/frontends/admin/adminapi"
)

// decode unmarshals b into v. Fields that are absent from b keep their values.
func decode(b []byte, v any) error {
	if err := json.Unmarshal(b, v, json.RejectUnknownMembers(true), json.WithUnmarshalers(requestChecks)); err != nil {
		return badJSON(err)
	}
	return nil
}

// requestChecks ends the decoding of a request at a null message, or at the first element beyond the limit of its list.
var requestChecks = json.JoinUnmarshalers(
	json.UnmarshalFromFunc(rejectNullMessage),
	json.UnmarshalFromFunc(decodeTime),
	limitList[adminapi.NewMessage](maxMessages, fmt.Errorf("too many messages, want 1 to %d", maxMessages)),
	limitList[adminapi.Settlement](maxMessages, fmt.Errorf("too many settlements, want 1 to %d", maxMessages)),
	limitList[adminapi.Attribute](core.MaxAttributes, errTooManyAttributes),
	limitList[adminapi.ExportedAttribute](message.MaxStoredAttributes, errTooManyAttributes))

var errTooManyAttributes = fmt.Errorf("%w: a message can have at most %d attributes", core.ErrTooLarge, core.MaxAttributes)

func limitList[T any](limit int64, tooMany error) *json.Unmarshalers {
	return json.UnmarshalFromFunc(func(d *jsontext.Decoder, _ *T) error {
		if _, decoded := d.StackIndex(d.StackDepth()); decoded >= limit {
			return tooMany
		}
		return errors.ErrUnsupported // continue with the default decoding
	})
}

// rejectNullMessage keeps a null in a list of messages from being sent as an empty message.
func rejectNullMessage(d *jsontext.Decoder, _ *adminapi.NewMessage) error {
	if d.PeekKind() == 'n' {
		return errors.New("unexpected JSON null")
	}
	return errors.ErrUnsupported // continue with the default decoding
}

// decodeTime accepts the same forms as adminapi.Time.
func decodeTime(d *jsontext.Decoder, t *time.Time) error {
	if kind := d.PeekKind(); kind != '"' && kind != '0' {
		return errors.ErrUnsupported // continue with the default decoding
	}
	token, err := d.ReadToken()
	if err != nil {
		return err
	}
	text := token.String()
	if *t, err = configs.ParseTime(text); err != nil {
		return fmt.Errorf("invalid time %.100q: %w", text, err)
	}
	return nil
}

// badJSON converts a JSON decoding error into an error for the client. The text says where in the request the problem
// is, and does not mention Go types.
func badJSON(err error) error {
	semantic := (*json.SemanticError)(nil)
	if !errors.As(err, &semantic) {
		return fmt.Errorf("%w: invalid JSON: %s", errBadRequest, strings.TrimPrefix(err.Error(), "jsontext: "))
	}
	where := ""
	if p := string(semantic.JSONPointer); p != "" {
		where = " at " + p
	}
	if semantic.Err == nil {
		kind := strings.NewReplacer("{", "object", "[", "array").Replace(semantic.JSONKind.String())
		return fmt.Errorf("%w: unexpected JSON %s%s", errBadRequest, kind, where)
	}
	return fmt.Errorf("%w: %w%s", errBadRequest, semantic.Err, where)
}
