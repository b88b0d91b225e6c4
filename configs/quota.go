package configs

// Quotas limits the resources of each user.
type Quotas struct {
	Connections   int64       `yaml:"connections" reload:"true" min:"0" zero:"unlimited" doc:"Maximum number of connections per user, across all protocols."`
	Queues        int64       `yaml:"queues" reload:"true" min:"0" zero:"unlimited" doc:"Maximum number of queues created by one user."`
	Subscriptions int64       `yaml:"subscriptions" reload:"true" min:"0" zero:"unlimited" doc:"Maximum number of subscriptions per user, including durable subscriptions and offline sessions."`
	RetainedSize  int64       `yaml:"retained_size" reload:"true" unit:"bytes" min:"0" zero:"unlimited" doc:"Maximum total size of one user's retained messages."`
	PublishRate   int64       `yaml:"publish_rate" reload:"true" min:"0" max:"1000000000" zero:"unlimited" doc:"Maximum number of messages that one user can publish per second."`
	Fanout        *int64      `yaml:"fanout" reload:"true" min:"0" zero:"unlimited" doc:"Maximum work that one user's subscriptions can add to a publish. A subscription counts 1, a stored one 4, and a costly selector more. Default: with acl_file, 10000 for subscriptions that have selectors; otherwise unlimited."`
	Users         []UserQuota `yaml:"users" reload:"true" doc:"Limits for individual users. If an entry omits a limit, the general limit applies."`
}

// UserQuota overrides some of the limits for one user.
type UserQuota struct {
	Name          string `yaml:"name" required:"true" doc:"User name."`
	Connections   *int64 `yaml:"connections" min:"0" zero:"unlimited" doc:"Overrides quotas.connections."`
	Queues        *int64 `yaml:"queues" min:"0" zero:"unlimited" doc:"Overrides quotas.queues."`
	Subscriptions *int64 `yaml:"subscriptions" min:"0" zero:"unlimited" doc:"Overrides quotas.subscriptions."`
	RetainedSize  *int64 `yaml:"retained_size" unit:"bytes" min:"0" zero:"unlimited" doc:"Overrides quotas.retained_size."`
	PublishRate   *int64 `yaml:"publish_rate" min:"0" max:"1000000000" zero:"unlimited" doc:"Overrides quotas.publish_rate."`
	Fanout        *int64 `yaml:"fanout" min:"0" zero:"unlimited" doc:"Overrides quotas.fanout."`
}

func (k *checker) quotas(q Quotas) {
	seen := make(map[string]bool, len(q.Users))
	for i, u := range q.Users {
		if seen[u.Name] {
			k.fail(itemKey("quotas.users", i), "user %q is listed twice", u.Name)
		}
		if u.Name == "*" {
			k.fail(itemKey("quotas.users", i), `invalid name "*": set the limits for all users directly under quotas`)
		}
		seen[u.Name] = true
	}
}
