package admin

import (
	"bytes"
	"encoding/json/jsontext"
	"encoding/json/v2"
	"errors"
	"fmt"

	"github.com/leasemq/broker/frontends/admin/adminapi"
	"github.com/leasemq/broker/frontends/admin/queuesettings"
)

// maxListedPolicies bounds the time to compile a list, which is quadratic. Files and the API can each have 1,000 policies.
const maxListedPolicies = 2000

// unmarshalDefinitions rejects unknown fields, also in queue settings.
func unmarshalDefinitions(b []byte, v any) error {
	parseSettings := json.UnmarshalFunc(func(b []byte, s *adminapi.Settings) (err error) {
		*s, err = queuesettings.ParseRequest(b)
		if (*s)[queuesettings.UnsetKey] != nil {
			return errors.New("unset applies only to the PATCH of a queue")
		}
		return err
	})
	limitPolicies := limitList[adminapi.Policy](maxListedPolicies, errors.New("too many policies"))
	checks := json.JoinUnmarshalers(parseSettings, limitPolicies)
	return json.Unmarshal(b, v, json.RejectUnknownMembers(true), json.WithUnmarshalers(checks))
}

// jsonFile is a JSON document whose errors are reported with their line.
type jsonFile []byte

func (f jsonFile) decode(v any) error {
	err := unmarshalDefinitions(f, v)
	if syntax, ok := errors.AsType[*jsontext.SyntacticError](err); ok {
		return f.atOffset(syntax.ByteOffset, fmt.Errorf("%w: invalid JSON: %w", errBadRequest, syntax.Err))
	}
	if semantic, ok := errors.AsType[*json.SemanticError](err); ok {
		return f.locate(string(semantic.JSONPointer), badJSON(err))
	}
	if err != nil {
		return f.atOffset(int64(len(f)), badJSON(err))
	}
	return nil
}

func (f jsonFile) atOffset(offset int64, err error) error {
	return fmt.Errorf("line %d: %w", 1+bytes.Count(f[:min(offset, int64(len(f)))], []byte("\n")), err)
}
