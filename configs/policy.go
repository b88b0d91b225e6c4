package configs

// Policy supplies settings to the queues and topic subscriptions that match a pattern.
type Policy struct {
	Match   string   `yaml:"match" required:"true" doc:"Pattern for queue names and topics, such as orders.*.eu or orders.>. A * matches one level, and a final > matches all remaining levels."`
	ApplyTo []string `yaml:"apply_to" oneof:"queues|topics|durable|non-durable|temporary" doc:"Restricts the policy to some of: queues, topics (all topic subscriptions), durable or non-durable (subscriptions), temporary (queues). Empty: all of them."`
	Queue   `yaml:",inline"`
}
