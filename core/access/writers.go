package access

import (
	"strings"

	"github.com/leasemq/broker/core/match"
)

// Writers returns the rights of each user and group that may write to the queue.
//
// The second result is false if other users may also write to the queue. A rule that contains the user name placeholder
// %u can grant access to users who do not appear in the ACL file, and Writers cannot list those users.
func (p *Policy) Writers(queue string) (writers []*Rights, complete bool) {
	add := func(r *Rights) bool {
		ok := r.Queue(Write, queue)
		if ok {
			writers = append(writers, r)
		}
		return ok
	}
	for user := range p.users {
		add(p.Of(user, ""))
	}
	const unnamed = "\x00" // stands for any user whom the policy does not name
	open := add(p.Of(unnamed, ""))
	for group := range p.groups {
		add(p.Of(unnamed, "", group))
	}
	for _, from := range append([]*rules{&p.everyone}, p.everyone.groups...) {
		for _, u := range from.templates {
			switch {
			case u.deny, !strings.Contains(u.pattern, "%u"):
			case u.queue && match.Glob(strings.ReplaceAll(u.pattern, "%u", "*"), queue), !u.queue && open:
				return nil, false
			}
		}
	}
	return writers, true
}
