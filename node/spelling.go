package node

import (
	"errors"
	"fmt"
	"slices"

	"github.com/leasemq/broker/configs"
	"github.com/leasemq/broker/core/access"
	"github.com/leasemq/broker/core/match"
	"github.com/leasemq/broker/frontends/admin/queuesettings"
	"github.com/leasemq/broker/internal/definitions"
)

// maxHints keeps a generated file from flooding the log.
const maxHints = 20

// configHints returns hints for the names in c that have the spelling of another protocol.
func configHints(c configs.Config) (hints []string) {
	for _, q := range c.Queues {
		hints = append(hints, queuesettings.SpellingHints("queues."+q.Name, q.Name, q)...)
	}
	for i, p := range c.Policies {
		hints = append(hints, queuesettings.SpellingHints(fmt.Sprintf("policies[%d]", i), p.Match, p.Queue)...)
	}
	for _, b := range c.Topics.Bindings {
		hints = append(hints, match.Hints("topics.bindings", match.TopicHint(b.Filter), match.QueueHint(b.Queue))...)
	}
	for _, v := range c.Topics.Virtual {
		hints = append(hints, match.Hints("topics.virtual", match.DottedHint(v.Match), match.QueueHint(v.Prefix))...)
	}
	for _, section := range c.Sections() {
		if s, ok := section.Config().(interface{ SpellingHints() []string }); ok {
			hints = append(hints, s.SpellingHints()...)
		}
	}
	return limitHints(hints)
}

// withConfigHints adds configHints to the error of an invalid configuration, which such a name may have caused.
func withConfigHints(c configs.Config, err error) error {
	if err == nil {
		return nil
	}
	for _, hint := range configHints(c) {
		err = errors.Join(err, errors.New("hint: "+hint))
	}
	return err
}

// definitionHints is like configHints for permissions and policies.
func definitionHints(entries []definitions.Entry) (hints []string) {
	for _, e := range entries {
		if e.Kind == definitions.KindPermission {
			for _, rule := range definitions.Decode[definitions.Permission](e).Rules {
				if hint := access.RuleName(rule).Hint(); hint != "" {
					hints = append(hints, "the rules of "+e.Name+": "+hint)
				}
			}
		} else if e.Kind == definitions.KindPolicy && !e.Removed() {
			policies, _ := decodePolicies([]definitions.Entry{e}) // checkPolicies reports any error
			for _, p := range policies {
				hints = append(hints, queuesettings.SpellingHints("policy "+e.Name, p.Match, p.Queue)...)
			}
		}
	}
	return limitHints(hints)
}

// hints returns configHints, and the hints for the ACL file.
func (d definedFiles) hints(c configs.Config) []string {
	return append(configHints(c), definitionHints(d[definitions.KindPermission])...)
}

func limitHints(hints []string) []string {
	slices.Sort(hints)
	hints = slices.Compact(hints)
	if more := len(hints) - maxHints; more > 0 {
		return append(hints[:maxHints], fmt.Sprintf("%d more names have the spelling of another protocol", more))
	}
	return hints
}

func (n *Node) logHints(hints []string) {
	for _, hint := range hints {
		n.log.Warn("name has the spelling of another protocol", "hint", hint)
	}
}
