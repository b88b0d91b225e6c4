package adminapi

// Wildcards that several operations share.
var (
	subjectName = Parameter{
		Name:        "name",
		Description: "A user name, or any subject of admin.roles.",
		Example:     "lamp-7",
	}
	userName       = Parameter{Name: "name", Description: "A user name.", Example: "lamp-7"}
	permissionName = Parameter{
		Name:        "name",
		Description: "One of user:NAME, user:*, group:NAME, anonymous or pattern.",
		Example:     "user:worker",
	}
	quotaName  = Parameter{Name: "name", Description: "A user name, or * for the defaults.", Example: "lamp-7"}
	policyName = Parameter{Name: "name", Description: "Name of the policy.", Example: "orders"}
	queueName  = Parameter{
		Name:        "queue",
		Description: "Name of the queue, up to 256 bytes of UTF-8. Escape a slash as %2F.",
		Schema:      "minLength: 1",
		Example:     "orders",
	}
	connectionID = Parameter{
		Name:        "connection",
		Description: "ID of the connection.",
		Type:        "integer",
		Schema:      "format: int64, minimum: 0",
	}
	shardNumber = Parameter{
		Name:        "shard",
		Description: "Number of the shard.",
		Type:        "integer",
		Schema:      "minimum: 0, maximum: 65535",
		Example:     1,
	}
)

// Query parameters that several operations share.
var (
	smallPageLimit = Parameter{
		Name:        "limit",
		Description: "Maximum number of entries.",
		Type:        "integer",
		Schema:      "minimum: 1, maximum: 100, default: 10",
	}
	pageLimit = Parameter{
		Name:        "limit",
		Description: "Maximum number of entries.",
		Type:        "integer",
		Schema:      "minimum: 1, maximum: 1000, default: 100",
	}
	pageAfter   = Parameter{Name: "after", Description: "The value of next from the previous page."}
	listSearch  = Parameter{Name: "search", Description: "List only entries that contain this text, ignoring case."}
	listReverse = Parameter{
		Name:        "reverse",
		Description: "Reverse the order.",
		Type:        "boolean",
		Schema:      "default: false",
	}
	listCount = Parameter{
		Name:        "count",
		Description: "Also count the entries, and find the previous page. This reads the list from its start.",
		Type:        "boolean",
		Schema:      "default: false",
	}
	dryRun = Parameter{
		Name:        "dry_run",
		Description: "Only validate the change and report its discards and effects.",
		Type:        "boolean",
		Schema:      "default: false",
	}
	acceptDiscards = Parameter{
		Name: "discard",
		Description: "Accept the discards and effects. Otherwise, a change that has any fails with " +
			"would_discard.",
		Type:   "boolean",
		Schema: "default: false",
	}
	undoLeftovers = Parameter{
		Name: "discard",
		Description: "Confirm the reload, so that it undoes everything that has left the configuration, even a whole " +
			"section, and even if that discards messages.",
		Type:   "boolean",
		Schema: "default: false",
	}
	ifVersion = Parameter{
		Name: "if_version",
		Description: "Fail with definition_changed unless the resource still has this version or source.version. " +
			"With 0, fail with definition_exists if it exists.",
		Schema: "pattern: '^[0-9]+$'",
	}
	ifNew = Parameter{
		Name:        "if_version",
		Description: "Fail with definition_exists if the resource exists.",
		Schema:      "pattern: '^0$'",
	}
	byID = Parameter{
		Name:        "id",
		Description: "Any of these messages, by UUID or JMSMessageID. Up to 1000.",
		Repeated:    true,
	}
	byText     = Parameter{Name: "text", Description: "The body contains this text. Case matters."}
	bySelector = Parameter{Name: "selector", Description: "The message matches this JMS selector."}
	byState    = Parameter{
		Name:        "state",
		Description: "Any of these states. The default is every state except expired.",
		Repeated:    true,
		Schema:      "enum: [ready, in_flight, delayed, backoff, blocked, paused, expired]",
	}
	byGroup     = Parameter{Name: "group", Description: "The message belongs to this group."}
	byOlderThan = Parameter{
		Name:        "older_than",
		Description: "The message was enqueued at least this long ago.",
		Schema:      "pattern: '" + DurationPattern + "'",
	}
	byNewerThan = Parameter{
		Name:        "newer_than",
		Description: "The message was enqueued at most this long ago.",
		Schema:      "pattern: '" + DurationPattern + "'",
	}
	byFrom = Parameter{
		Name:        "from",
		Description: "The message was enqueued, or in a history finished, at or after this time.",
		Schema:      "format: date-time",
	}
	byUntil = Parameter{
		Name:        "until",
		Description: "The message was enqueued, or in a history finished, before this time.",
		Schema:      "format: date-time",
	}
	byOutcome = Parameter{
		Name:        "outcome",
		Description: "Any of these outcomes. Requires history.",
		Repeated:    true,
		Schema:      "enum: [acknowledged, dead_lettered, expired, discarded]",
	}
	byRef = Parameter{
		Name:        "ref",
		Description: "Any of these stored messages, by the ref that peekMessages has returned. Up to 1000.",
		Repeated:    true,
	}
	byLooseText = Parameter{
		Name:        "loose_text",
		Description: "The body contains this text, apart from letter case and the white space and escapes of JSON.",
	}
	byAsOf = Parameter{
		Name:        "as_of",
		Description: "The message had arrived by this time, at which ages are then measured.",
		Schema:      "format: date-time",
	}
	inHistory = Parameter{
		Name:        "history",
		Description: "Apply the request to the history of the queue, and not to its messages.",
		Type:        "boolean",
		Schema:      "default: false",
	}
	bySource = Parameter{Name: "source", Description: "The message was dead-lettered from this queue."}
	byCause  = Parameter{
		Name: "cause",
		Description: "A dead-letter reason, part of the consumer's explanation, the cause of a Failure, or " +
			"none.",
	}
	topicFilter     = Parameter{Name: "filter", Description: "Topic filter.", Required: true, Example: "lamps/#"}
	connectionOrder = Parameter{
		Name:        "sort",
		Description: "The order. With age, a count or a rate, the highest value comes first.",
		Schema: "enum: [id, user, client_id, unacked, age, protocol, tls, received, delivered, refused, " +
			"errors, bytes_in, bytes_out, received_rate, delivered_rate], default: id",
	}
	byProtocol   = Parameter{Name: "protocol", Description: "Match only this protocol, such as stomp or mqtt."}
	byUser       = Parameter{Name: "user", Description: "Match only this user."}
	byClientID   = Parameter{Name: "client_id", Description: "Match only this client ID."}
	byRemote     = Parameter{Name: "remote", Description: "Match only this client address, with or without a port."}
	byQueue      = Parameter{Name: "queue", Description: "Match only consumers of this queue."}
	samplesSince = Parameter{
		Name:        "since",
		Description: "Return only the samples that are newer than this time.",
		Schema:      "format: date-time",
		AllowEmpty:  true,
	}
	verbose = Parameter{
		Name:        "verbose",
		Description: "If present with any value, also list the checks that passed.",
	}
)
