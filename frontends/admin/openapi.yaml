# The source of the document that the broker serves at /api/v1/openapi.json. The code in openapi.go removes x-anchors,
# adds the schemas QueueSettings and QueueSettingsUpdate, and repeats x-required-role in each description.
openapi: 3.0.3
info:
  title: LeaseMQ admin API
  version: "1"
  description: |
    Manage the queues, messages, topics, clients, backups and cluster of a LeaseMQ broker.

    Each operation names the lowest role that may use it in `x-required-role`. The roles are `monitor`, `operator` and
    `admin`, in ascending order; `none` means that the operation is public. If no roles are configured, a loopback
    listener needs no credentials. A TLS listener can also authenticate clients by certificate.

    Requests with unknown fields or with unknown or repeated query parameters are rejected. Newer brokers can add
    fields to responses, so clients should ignore unknown fields. Durations are strings such as `90s`, `1h30m` or `7d`.
    If a list response contains `next`, pass that value as `after` to get the next page.

    This document omits the web console, `/debug/pprof`, `/api/jolokia`, `/statistics/queues` and the routes of plugins below `/api/v1/plugins`.
servers:
  - {url: /, description: The admin listener that serves this document. Its default port is 9325.}
security:
  - bearer: []
  - basic: []
  - {session: [], csrf: []}
  - {}
tags:
  - {name: queues, description: Queues and their settings.}
  - {name: messages, description: Messages in queues.}
  - {name: tasks, description: Background tasks that move or delete messages.}
  - {name: topics, description: Topic bindings and retained messages.}
  - {name: clients, description: Client connections and persistent sessions.}
  - {name: definitions, description: "Users, access keys, permissions, quotas and policies, which all nodes share."}
  - {name: login, description: Sessions of the web console.}
  - {name: node, description: The node that receives the request.}
  - {name: backups, description: Snapshots of the store of the node that receives the request.}
  - {name: cluster, description: Cluster status and operations. A standalone node responds with no_cluster.}
  - {name: monitoring, description: "Health checks, metrics and recent activity."}

x-anchors:
  duration: &duration '^[-+]?(0|([0-9.]+(ns|us|µs|μs|ms|s|m|h|d))+)$'
  queue: &queue {$ref: "#/components/parameters/Queue"}
  after: &after {$ref: "#/components/parameters/After"}
  limit10: &limit10 {$ref: "#/components/parameters/SmallPageLimit"}
  limit100: &limit100 {$ref: "#/components/parameters/PageLimit"}
  protocol: &protocol {$ref: "#/components/parameters/Protocol"}
  user: &user {$ref: "#/components/parameters/User"}
  clientID: &clientID {$ref: "#/components/parameters/ClientID"}
  remote: &remote {$ref: "#/components/parameters/Remote"}
  consumedQueue: &consumedQueue {$ref: "#/components/parameters/ConsumedQueue"}
  search: &search {name: search, in: query, description: "List only entries that contain this text, ignoring case.", schema: {type: string}}
  reverse: &reverse {name: reverse, in: query, description: Reverse the order., schema: {type: boolean, default: false}}
  sortConnections: &sortConnections {name: sort, in: query, description: "The order. With age, a count or a rate, the highest value comes first.", schema: {type: string, enum: [id, user, client_id, unacked, age, protocol, tls, received, delivered, refused, errors, bytes_in, bytes_out, received_rate, delivered_rate], default: id}}
  since: &since {$ref: "#/components/parameters/Since"}
  verbose: &verbose {$ref: "#/components/parameters/Verbose"}
  states: &states [ready, in_flight, delayed, backoff, blocked, paused, expired]
  byId: &byId
    name: id
    in: query
    description: Any of these messages, by UUID or JMSMessageID. Up to 1000.
    schema: {type: array, items: {type: string}}
  byText: &byText
    name: text
    in: query
    description: The body contains this text. Case matters.
    schema: {type: string}
  bySelector: &bySelector
    name: selector
    in: query
    description: The message matches this JMS selector.
    schema: {type: string}
  byState: &byState
    name: state
    in: query
    description: Any of these states. The default is every state except expired.
    schema: {type: array, items: {type: string, enum: *states}}
  byGroup: &byGroup
    name: group
    in: query
    description: The message belongs to this group.
    schema: {type: string}
  byOlderThan: &byOlderThan
    name: older_than
    in: query
    description: The message was enqueued at least this long ago.
    schema: {type: string, pattern: *duration}
  byNewerThan: &byNewerThan
    name: newer_than
    in: query
    description: The message was enqueued at most this long ago.
    schema: {type: string, pattern: *duration}
  bySource: &bySource
    name: source
    in: query
    description: The message was dead-lettered from this queue.
    schema: {type: string}
  byCause: &byCause
    name: cause
    in: query
    description: "A dead-letter reason, part of the consumer's explanation, the cause of a Failure, or none."
    schema: {type: string}
  dryRun: &dryRun {name: dry_run, in: query, description: Only validate the change and report its discards and effects., schema: {type: boolean, default: false}}
  discard: &discard {name: discard, in: query, description: "Accept the discards and effects. Otherwise, a change that has any fails with would_discard.", schema: {type: boolean, default: false}}
  applied: &applied
    description: The change is stored.
    content: {application/json: {schema: {$ref: "#/components/schemas/Applied"}}}
  notFound: &notFound {$ref: "#/components/responses/NotFound"}
  conflict: &conflict {$ref: "#/components/responses/Conflict"}
  tooLarge: &tooLarge {$ref: "#/components/responses/TooLarge"}
  rejected: &rejected {$ref: "#/components/responses/Rejected"}
  overLimit: &overLimit {$ref: "#/components/responses/OverLimit"}
  queueFull: &queueFull {$ref: "#/components/responses/QueueFull"}
  errors: &errors
    "400": {$ref: "#/components/responses/BadRequest"}
    "401": {$ref: "#/components/responses/Unauthenticated"}
    "403": {$ref: "#/components/responses/Forbidden"}
    "500": {$ref: "#/components/responses/Internal"}
    "503": {$ref: "#/components/responses/Unavailable"}
  health: &health
    "200": {$ref: "#/components/responses/Healthy"}
    "403": {$ref: "#/components/responses/Forbidden"}
    "503": {$ref: "#/components/responses/Unhealthy"}
  error: &error
    application/json: {schema: {$ref: "#/components/schemas/ErrorResponse"}}

paths:
  /api/v1/overview:
    get:
      operationId: getOverview
      tags: [queues]
      x-required-role: monitor
      summary: Get totals and the queues with the most messages
      parameters: [*limit10]
      responses:
        <<: *errors
        "200":
          description: The overview.
          content: {application/json: {schema: {$ref: "#/components/schemas/Overview"}}}
  /api/v1/users:
    get:
      operationId: listUsers
      tags: [definitions]
      x-required-role: admin
      summary: List the users
      description: >-
        Lists every name that has a password or an admin role, or is disabled.
      parameters: [*limit100, *after, *search, *reverse]
      responses:
        <<: *errors
        "200":
          description: A page of users.
          content: {application/json: {schema: {$ref: "#/components/schemas/UserList"}}}
    post:
      operationId: createUser
      tags: [definitions]
      x-required-role: admin
      summary: Add a user
      parameters: [*dryRun, *discard]
      requestBody:
        required: true
        content: {application/json: {schema: {$ref: "#/components/schemas/NewUser"}}}
      responses:
        <<: *errors
        "200": *applied
        "409": *conflict
        "413": *tooLarge
  /api/v1/users/{name}:
    parameters:
      - {name: name, in: path, required: true, description: "A user name, or any subject of admin.roles.", schema: {type: string}, example: "lamp-7"}
    get:
      operationId: getUser
      tags: [definitions]
      x-required-role: admin
      summary: Get a user
      responses:
        <<: *errors
        "200":
          description: The user.
          content: {application/json: {schema: {$ref: "#/components/schemas/User"}}}
        "404": *notFound
    patch:
      operationId: updateUser
      tags: [definitions]
      x-required-role: admin
      summary: Change a user's password or role
      parameters: [*dryRun, *discard]
      requestBody:
        required: true
        content: {application/json: {schema: {$ref: "#/components/schemas/UserUpdate"}}}
      responses:
        <<: *errors
        "200": *applied
        "404": *notFound
        "409": *conflict
        "413": *tooLarge
    delete:
      operationId: deleteUser
      tags: [definitions]
      x-required-role: admin
      summary: Remove a user's password, role and access keys
      description: >-
        Permissions and quotas remain, because other credentials can have the same name.
      parameters: [*dryRun, *discard]
      responses:
        <<: *errors
        "200": *applied
        "404": *notFound
        "409": *conflict
  /api/v1/users/{name}/disable:
    parameters:
      - {name: name, in: path, required: true, description: "A user name.", schema: {type: string}, example: "lamp-7"}
    post:
      operationId: disableUser
      tags: [definitions]
      x-required-role: admin
      summary: Disable a name for every login method
      description: >-
        Closes the user's connections. The name can come from a file, a JWT or a certificate. Admin tokens cannot be disabled.
      parameters:
        - *dryRun
        - *discard
        - {name: exact, in: query, description: "Accept a name that starts with cert:, jwt: or user:, although messaging clients have no such prefix, or a name that an admin token or another user's access key also has.", schema: {type: boolean, default: false}}
      responses:
        <<: *errors
        "200": *applied
        "409": *conflict
  /api/v1/users/{name}/enable:
    parameters:
      - {name: name, in: path, required: true, description: "A user name.", schema: {type: string}, example: "lamp-7"}
    post:
      operationId: enableUser
      tags: [definitions]
      x-required-role: admin
      summary: Enable a disabled name
      parameters: [*dryRun, *discard]
      responses:
        <<: *errors
        "200": *applied
        "404": *notFound
        "409": *conflict
  /api/v1/access-keys:
    get:
      operationId: listAccessKeys
      tags: [definitions]
      x-required-role: admin
      summary: List the access keys
      parameters: [*limit100, *after, *search, *reverse]
      responses:
        <<: *errors
        "200":
          description: A page of access keys.
          content: {application/json: {schema: {$ref: "#/components/schemas/AccessKeyList"}}}
    post:
      operationId: createAccessKey
      tags: [definitions]
      x-required-role: admin
      summary: Add an access key, or change its secret
      parameters: [*dryRun, *discard]
      requestBody:
        required: true
        content: {application/json: {schema: {$ref: "#/components/schemas/NewAccessKey"}}}
      responses:
        <<: *errors
        "200": *applied
        "409": *conflict
        "413": *tooLarge
  /api/v1/access-keys/{name}:
    parameters:
      - {name: name, in: path, required: true, description: "ID of the key.", schema: {type: string}, example: "orders-api"}
    delete:
      operationId: deleteAccessKey
      tags: [definitions]
      x-required-role: admin
      summary: Remove an access key
      parameters: [*dryRun, *discard]
      responses:
        <<: *errors
        "200": *applied
        "404": *notFound
        "409": *conflict
  /api/v1/permissions:
    get:
      operationId: listPermissions
      tags: [definitions]
      x-required-role: admin
      summary: List the permissions
      parameters: [*limit100, *after, *search, *reverse]
      responses:
        <<: *errors
        "200":
          description: A page of permissions.
          content: {application/json: {schema: {$ref: "#/components/schemas/PermissionList"}}}
  /api/v1/permissions/test:
    post:
      operationId: testPermission
      tags: [definitions]
      x-required-role: admin
      summary: Test the permissions in effect
      requestBody:
        required: true
        content: {application/json: {schema: {$ref: "#/components/schemas/AccessTest"}}}
      responses:
        <<: *errors
        "200":
          description: The decision.
          content: {application/json: {schema: {$ref: "#/components/schemas/AccessDecision"}}}
        "413": *tooLarge
  /api/v1/permissions/{name}:
    parameters:
      - {name: name, in: path, required: true, description: "One of user:NAME, user:*, group:NAME, anonymous or pattern.", schema: {type: string}, example: "user:worker"}
    get:
      operationId: getPermission
      tags: [definitions]
      x-required-role: admin
      summary: Get a permission
      responses:
        <<: *errors
        "200":
          description: The permission.
          content: {application/json: {schema: {$ref: "#/components/schemas/Permission"}}}
        "404": *notFound
    put:
      operationId: putPermission
      tags: [definitions]
      x-required-role: admin
      summary: Replace the rules of a user or group
      parameters:
        - *dryRun
        - *discard
        - &ifVersion {name: if_version, in: query, description: "Fail with 409 unless the entry still has this source.version. With 0, the entry must not exist.", schema: {type: string, pattern: "^[0-9]+$"}}
      requestBody:
        required: true
        content: {application/json: {schema: {$ref: "#/components/schemas/Permission"}}}
      responses:
        <<: *errors
        "200": *applied
        "409": *conflict
        "413": *tooLarge
    delete:
      operationId: deletePermission
      tags: [definitions]
      x-required-role: admin
      summary: Remove the rules of a user or group
      parameters: [*dryRun, *discard]
      responses:
        <<: *errors
        "200": *applied
        "404": *notFound
        "409": *conflict
  /api/v1/quotas:
    get:
      operationId: listQuotas
      tags: [definitions]
      x-required-role: monitor
      summary: List the quotas
      parameters: [*limit100, *after, *search, *reverse]
      responses:
        <<: *errors
        "200":
          description: A page of quotas.
          content: {application/json: {schema: {$ref: "#/components/schemas/QuotaList"}}}
  /api/v1/quotas/{name}:
    parameters:
      - {name: name, in: path, required: true, description: "A user name, or * for the defaults.", schema: {type: string}, example: "lamp-7"}
    get:
      operationId: getQuota
      tags: [definitions]
      x-required-role: monitor
      summary: Get a quota
      responses:
        <<: *errors
        "200":
          description: The quota.
          content: {application/json: {schema: {$ref: "#/components/schemas/Quota"}}}
        "404": *notFound
    put:
      operationId: putQuota
      tags: [definitions]
      x-required-role: admin
      summary: Replace a user's limits
      parameters: [*dryRun, *discard, *ifVersion]
      requestBody:
        required: true
        content: {application/json: {schema: {$ref: "#/components/schemas/Quota"}}}
      responses:
        <<: *errors
        "200": *applied
        "409": *conflict
        "413": *tooLarge
    delete:
      operationId: deleteQuota
      tags: [definitions]
      x-required-role: admin
      summary: Remove a user's limits
      parameters: [*dryRun, *discard]
      responses:
        <<: *errors
        "200": *applied
        "404": *notFound
        "409": *conflict
  /api/v1/policies:
    get:
      operationId: listPolicies
      tags: [definitions]
      x-required-role: monitor
      summary: List the policies
      description: >-
        The list is in order of precedence.
      parameters: [*limit100, *after, *search, *reverse]
      responses:
        <<: *errors
        "200":
          description: A page of policies.
          content: {application/json: {schema: {$ref: "#/components/schemas/PolicyList"}}}
  /api/v1/policies/{name}:
    parameters:
      - {name: name, in: path, required: true, description: "Name of the policy.", schema: {type: string}, example: "orders"}
    get:
      operationId: getPolicy
      tags: [definitions]
      x-required-role: monitor
      summary: Get a policy
      responses:
        <<: *errors
        "200":
          description: The policy.
          content: {application/json: {schema: {$ref: "#/components/schemas/Policy"}}}
        "404": *notFound
    put:
      operationId: putPolicy
      tags: [definitions]
      x-required-role: admin
      summary: Add or replace a policy
      parameters: [*dryRun, *discard, *ifVersion]
      requestBody:
        required: true
        content: {application/json: {schema: {$ref: "#/components/schemas/Policy"}}}
      responses:
        <<: *errors
        "200": *applied
        "409": *conflict
        "413": *tooLarge
    delete:
      operationId: deletePolicy
      tags: [definitions]
      x-required-role: admin
      summary: Remove a policy
      parameters: [*dryRun, *discard]
      responses:
        <<: *errors
        "200": *applied
        "404": *notFound
        "409": *conflict
  /api/v1/definitions:
    get:
      operationId: exportDefinitions
      tags: [definitions]
      x-required-role: admin
      summary: Export everything but messages and secrets
      responses:
        <<: *errors
        "200":
          description: The definitions.
          content: {application/json: {schema: {$ref: "#/components/schemas/DefinitionsFile"}}}
    post:
      operationId: importDefinitions
      tags: [definitions]
      x-required-role: admin
      summary: Import definitions
      description: >-
        Creates and updates what the file lists, removes nothing and enables no user. An invalid file changes nothing,
        and the error gives its line. The file can have up to 32 MiB.
      parameters: [*dryRun, *discard]
      requestBody:
        required: true
        content: {application/json: {schema: {$ref: "#/components/schemas/DefinitionsFile"}}}
      responses:
        <<: *errors
        "200":
          description: What the import changed.
          content: {application/json: {schema: {$ref: "#/components/schemas/Imported"}}}
        "409": *conflict
        "413": *tooLarge
        "429": *overLimit
  /api/v1/definitions/apply:
    post:
      operationId: applyDefinitions
      tags: [definitions]
      x-required-role: admin
      summary: Replace a cluster's definitions that came from files
      description: >-
        The request of "broker definitions apply", of up to 64 MiB. Entries that came from files and are not in the request
        are removed, except that a request without the kind permission keeps all permissions. A standalone broker refuses it.
      parameters: [*dryRun, *discard]
      requestBody:
        required: true
        content: {application/json: {schema: {$ref: "#/components/schemas/ApplyRequest"}}}
      responses:
        <<: *errors
        "200":
          description: What changed, and what conflicts.
          content: {application/json: {schema: {$ref: "#/components/schemas/ApplyResult"}}}
        "409": *conflict
        "413": *tooLarge
  /api/v1/definitions/estimate:
    post:
      operationId: estimateDiscards
      tags: [definitions]
      x-required-role: admin
      summary: Estimate what other policies and queue settings would discard
      requestBody:
        required: true
        content: {application/json: {schema: {$ref: "#/components/schemas/EstimateRequest"}}}
      responses:
        <<: *errors
        "200":
          description: The estimate for all shards.
          content: {application/json: {schema: {$ref: "#/components/schemas/DiscardEstimate"}}}
        "413": *tooLarge
  /api/v1/dead-letters:
    get:
      operationId: listDeadLetterQueues
      tags: [queues]
      x-required-role: monitor
      summary: List dead-letter queues
      description: >-
        Includes ActiveMQ.DLQ and bridge.DLQ, and their FIFO forms, if they exist. For the sources and causes of the messages in
        a queue, see listFailures.
      parameters: [*limit10, *after]
      responses:
        <<: *errors
        "200":
          description: A page of dead-letter queues.
          content: {application/json: {schema: {$ref: "#/components/schemas/DeadLetters"}}}
  /api/v1/queues:
    get:
      operationId: listQueues
      tags: [queues]
      x-required-role: monitor
      summary: List queues
      parameters:
        - *limit100
        - *after
        - *search
        - {name: sort, in: query, description: "The order of all queues. Except with name, the highest value comes first.", schema: {type: string, enum: [name, messages, in_flight, age, in_rate, out_rate], default: name}}
        - *reverse
        - {name: prefix, in: query, description: List only names with this prefix., schema: {type: string}}
        - {name: internal, in: query, description: Include internal queues., schema: {type: boolean, default: false}}
      responses:
        <<: *errors
        "200":
          description: A page of queues.
          content: {application/json: {schema: {$ref: "#/components/schemas/QueueList"}}}
    post:
      operationId: createQueue
      tags: [queues]
      x-required-role: operator
      summary: Create a queue
      description: Fails with queue_exists if the queue exists and one of the given settings differs.
      requestBody:
        required: true
        content:
          application/json:
            schema: {$ref: "#/components/schemas/CreateQueueRequest"}
            example: {name: orders, settings: {visibility_timeout: 1m}}
      responses:
        <<: *errors
        "200":
          description: The queue already exists with the given settings.
          content: {application/json: {schema: {$ref: "#/components/schemas/Queue"}}}
        "201":
          description: The new queue.
          content: {application/json: {schema: {$ref: "#/components/schemas/Queue"}}}
        "404": *notFound
        "409": *conflict
        "413": *tooLarge
        "429": *overLimit
  /api/v1/queues/{queue}:
    parameters: [*queue]
    get:
      operationId: getQueue
      tags: [queues]
      x-required-role: monitor
      summary: Get a queue
      responses:
        <<: *errors
        "200":
          description: The queue.
          content: {application/json: {schema: {$ref: "#/components/schemas/Queue"}}}
        "404": *notFound
    patch:
      operationId: updateQueue
      tags: [queues]
      x-required-role: operator
      summary: Change the settings of a queue
      description: Omitted settings stay unchanged. The settings fifo and priority cannot be changed.
      requestBody:
        required: true
        content:
          application/json:
            schema: {$ref: "#/components/schemas/QueueSettingsUpdate"}
            example: {retention: 7d, max_size: 4GiB, unset: [delay]}
      responses:
        <<: *errors
        "200":
          description: The changed queue.
          content: {application/json: {schema: {$ref: "#/components/schemas/Queue"}}}
        "404": *notFound
        "413": *tooLarge
        "429": *overLimit
    delete:
      operationId: deleteQueue
      tags: [queues]
      x-required-role: operator
      summary: Delete a queue with its messages and bindings
      description: Deleting the internal queue of a persistent session also deletes the session.
      parameters:
        - name: if_empty
          in: query
          description: >-
            Fail with queue_not_empty if the queue has a message in any state. The check and the deletion are atomic.
            The status is 400 for an internal queue, or one with a partition outside shard 0.
          schema: {type: boolean, default: false}
      responses:
        <<: *errors
        "204": {description: The queue was deleted.}
        "404": *notFound
        "409": *conflict
  /api/v1/queues/{queue}/preview:
    parameters: [*queue]
    post:
      operationId: previewQueueUpdate
      tags: [queues]
      x-required-role: operator
      summary: Estimate what a change of settings would discard
      requestBody:
        required: true
        content:
          application/json:
            schema: {$ref: "#/components/schemas/QueueSettingsUpdate"}
            example: {retention: 1h}
      responses:
        <<: *errors
        "200":
          description: The estimate. Nothing was changed.
          content: {application/json: {schema: {$ref: "#/components/schemas/DiscardEstimate"}}}
        "404": *notFound
        "413": *tooLarge
  /api/v1/queues/{queue}/purge:
    parameters: [*queue]
    post:
      operationId: purgeQueue
      tags: [queues]
      x-required-role: operator
      summary: Delete all messages in a queue
      responses:
        <<: *errors
        "204": {description: The messages were deleted.}
        "404": *notFound
  /api/v1/queues/{queue}/pause:
    parameters: [*queue]
    post:
      operationId: pauseQueue
      tags: [queues]
      x-required-role: operator
      summary: Pause delivery from a queue
      description: >-
        Consumers get no more messages until the queue is resumed. Sends, settlements, peeks and moves continue.
        The state survives a restart and a failover.
      responses:
        <<: *errors
        "200":
          description: The paused queue.
          content: {application/json: {schema: {$ref: "#/components/schemas/Queue"}}}
        "404": *notFound
  /api/v1/queues/{queue}/resume:
    parameters: [*queue]
    post:
      operationId: resumeQueue
      tags: [queues]
      x-required-role: operator
      summary: Resume delivery from a queue
      description: >-
        Waiting consumers get messages at once. Resuming a queue that is not paused succeeds.
      responses:
        <<: *errors
        "200":
          description: The resumed queue.
          content: {application/json: {schema: {$ref: "#/components/schemas/Queue"}}}
        "404": *notFound
  /api/v1/queues/{queue}/explain:
    parameters: [*queue]
    get:
      operationId: explainQueue
      tags: [queues]
      x-required-role: monitor
      summary: Explain why messages are not moving
      description: >-
        The request leases no message. The sentences omit the names of message groups for the monitor role.
        A response that has such names is recorded in the audit log.
      parameters:
        - {name: hide_groups, in: query, description: Omit the names of message groups., schema: {type: boolean, default: false}}
      responses:
        <<: *errors
        "200":
          description: The findings.
          content: {application/json: {schema: {$ref: "#/components/schemas/Explanation"}}}
        "404": *notFound
  /api/v1/queues/{queue}/messages:
    parameters: [*queue]
    get:
      operationId: peekMessages
      tags: [messages]
      x-required-role: operator
      summary: Peek at or search messages
      description: >-
        Peeking neither hides a message nor counts as a receive. A message must meet all conditions. One request
        examines a limited number of messages, so a page can be empty. The search is complete only when next is absent.
        With reverse, the newest message comes first, whatever its group, priority, delay or shard.
      parameters: [*limit10, *after, *reverse, *byId, *byText, *bySelector, *byState, *byGroup, *byOlderThan, *byNewerThan, *bySource, *byCause]
      responses:
        <<: *errors
        "200":
          description: A page of messages.
          content: {application/json: {schema: {$ref: "#/components/schemas/MessageList"}}}
        "404": *notFound
    post:
      operationId: sendMessages
      tags: [messages]
      x-required-role: operator
      summary: Send messages to a queue
      description: Either all messages are stored or none. The request body can have up to 24 MiB, or 1.5 times max_message_size if that is more.
      requestBody:
        required: true
        content:
          application/json:
            schema: {$ref: "#/components/schemas/PublishRequest"}
            example: {messages: [{body: hello, attributes: [{name: size, type: Number, value: "7"}]}]}
      responses:
        <<: *errors
        "200":
          description: The messages were stored.
          content: {application/json: {schema: {$ref: "#/components/schemas/PublishResponse"}}}
        "404": *notFound
        "413": *tooLarge
        "422": *rejected
        "429": *overLimit
        "507": *queueFull
  /api/v1/queues/{queue}/export:
    parameters: [*queue]
    get:
      operationId: exportMessages
      tags: [messages]
      x-required-role: operator
      summary: Export messages with all their properties
      description: Finds messages as peekMessages does, and returns them in the form that importMessages takes.
      parameters: [*limit100, *after, *byId, *byText, *bySelector, *byState, *byGroup, *byOlderThan, *byNewerThan, *bySource, *byCause]
      responses:
        <<: *errors
        "200":
          description: A page of messages.
          content: {application/json: {schema: {$ref: "#/components/schemas/ExportList"}}}
        "404": *notFound
  /api/v1/queues/{queue}/import:
    parameters: [*queue]
    post:
      operationId: importMessages
      tags: [messages]
      x-required-role: operator
      summary: Import exported messages
      description: >-
        The body has one ExportedMessage per line, and up to 10,000 lines and the size of a publish request. The import stops at the first line
        that is invalid or refused, so check the result for an error even if the status is 200. After a status of 500
        or higher, any number of the first lines may have been imported.
      requestBody:
        required: true
        content:
          application/x-ndjson:
            schema: {type: string}
            example: '{"body": "hello"}'
      responses:
        <<: *errors
        "200":
          description: What became of the lines.
          content: {application/json: {schema: {$ref: "#/components/schemas/ImportResult"}}}
        "404": *notFound
        "413": *tooLarge
  /api/v1/queues/{queue}/failures:
    parameters: [*queue]
    get:
      operationId: listFailures
      tags: [queues]
      x-required-role: monitor
      summary: Count dead letters by source and cause
      description: >-
        Counts a part of the queue. To count all of it, follow next and add up the groups that have the same source and
        cause. A monitor gets no explanations, because they are part of the messages.
      parameters: [*after]
      responses:
        <<: *errors
        "200":
          description: The groups of messages.
          content: {application/json: {schema: {$ref: "#/components/schemas/FailureList"}}}
        "404": *notFound
  /api/v1/queues/{queue}/receive:
    parameters: [*queue]
    post:
      operationId: receiveMessages
      tags: [messages]
      x-required-role: operator
      summary: Receive messages
      description: Each message stays hidden from other consumers until it is settled or its visibility timeout ends.
      requestBody:
        required: true
        content:
          application/json:
            schema: {$ref: "#/components/schemas/ReceiveRequest"}
            example: {max: 10, wait: 1s, visibility: 30s}
      responses:
        <<: *errors
        "200":
          description: The received messages. The list is empty if none became available in time.
          content: {application/json: {schema: {$ref: "#/components/schemas/MessageList"}}}
        "404": *notFound
        "413": *tooLarge
        "429": *overLimit
  /api/v1/queues/{queue}/settle:
    parameters: [*queue]
    post:
      operationId: settleMessages
      tags: [messages]
      x-required-role: operator
      summary: Delete, extend, release, reject or dead-letter messages
      description: >-
        Each settlement succeeds or fails individually. Check each result for an error, even if the status is 200.
      requestBody:
        required: true
        content:
          application/json:
            schema: {$ref: "#/components/schemas/SettleRequest"}
            example: {settlements: [{receipt: RECEIPT, action: delete}]}
      responses:
        <<: *errors
        "200":
          description: One result for each settlement.
          content: {application/json: {schema: {$ref: "#/components/schemas/SettleResponse"}}}
        "404": *notFound
        "413": *tooLarge
  /api/v1/queues/{queue}/tasks:
    parameters: [*queue]
    get:
      operationId: listTasks
      tags: [tasks]
      x-required-role: monitor
      summary: List the recent tasks of a queue
      parameters:
        - {name: limit, in: query, description: Number of tasks., schema: {type: integer, minimum: 1, maximum: 10, default: 10}}
      responses:
        <<: *errors
        "200":
          description: The tasks, newest first.
          content: {application/json: {schema: {$ref: "#/components/schemas/TaskList"}}}
        "404": *notFound
    post:
      operationId: startTask
      tags: [tasks]
      x-required-role: operator
      summary: Start moving, redriving or deleting messages
      description: >-
        A queue can have one active task that moves and one that deletes. A task fails after 36 hours. If one of the
        filter's IDs matches no message, the request fails with no_message and changes nothing.
      requestBody:
        required: true
        content:
          application/json:
            schema: {$ref: "#/components/schemas/TaskRequest"}
            example: {destination: archive, rate: 100}
      responses:
        <<: *errors
        "200":
          description: The result of a dry run.
          content: {application/json: {schema: {$ref: "#/components/schemas/TaskPreview"}}}
        "201":
          description: The new task.
          content: {application/json: {schema: {$ref: "#/components/schemas/Task"}}}
        "404": *notFound
        "409": *conflict
        "413": *tooLarge
        "429": *overLimit
  /api/v1/queues/{queue}/tasks/preview:
    parameters: [*queue]
    post:
      operationId: previewTask
      tags: [tasks]
      x-required-role: operator
      summary: Estimate what the destinations of a move would discard
      requestBody:
        required: true
        content:
          application/json:
            schema: {$ref: "#/components/schemas/TaskRequest"}
            example: {destination: orders}
      responses:
        <<: *errors
        "200":
          description: The estimate. Nothing was changed.
          content: {application/json: {schema: {$ref: "#/components/schemas/DiscardEstimate"}}}
        "404": *notFound
        "413": *tooLarge
  /api/v1/queues/{queue}/tasks/{task}:
    parameters:
      - *queue
      - {name: task, in: path, required: true, description: ID of the task., schema: {type: string}, example: 1f}
    delete:
      operationId: cancelTask
      tags: [tasks]
      x-required-role: operator
      summary: Cancel a task
      description: Messages that have been moved stay at the destination.
      responses:
        <<: *errors
        "200":
          description: The task was canceled.
          content: {application/json: {schema: {$ref: "#/components/schemas/TaskProgress"}}}
        "404": *notFound
  /api/v1/topics/bindings:
    get:
      operationId: listBindings
      tags: [topics]
      x-required-role: monitor
      summary: List bindings
      description: The bindings of a memory queue appear only if the queue parameter names that queue.
      parameters:
        - *limit100
        - *after
        - *search
        - {name: sort, in: query, description: "The order. The default groups the bindings by queue, and is the fastest.", schema: {type: string, enum: [stored, filter, queue], default: stored}}
        - *reverse
        - {name: kind, in: query, description: List only the bindings of ordinary queues or only those of sessions., schema: {type: string, enum: [queue, subscription]}}
        - {name: queue, in: query, description: List only the bindings of this queue., schema: {type: string}}
      responses:
        <<: *errors
        "200":
          description: A page of bindings.
          content: {application/json: {schema: {$ref: "#/components/schemas/BindingList"}}}
        "404": *notFound
    post:
      operationId: createBinding
      tags: [topics]
      x-required-role: operator
      summary: Create or replace a binding
      requestBody:
        required: true
        content:
          application/json:
            schema: {$ref: "#/components/schemas/BindRequest"}
            example: {filter: "orders/#", queue: orders}
      responses:
        <<: *errors
        "201":
          description: The binding.
          content: {application/json: {schema: {$ref: "#/components/schemas/Binding"}}}
        "404": *notFound
        "413": *tooLarge
        "429": *overLimit
    delete:
      operationId: deleteBinding
      tags: [topics]
      x-required-role: operator
      summary: Remove a binding
      description: Messages that are already in the queue stay there.
      parameters:
        - {name: filter, in: query, required: true, description: Topic filter., schema: {type: string}, example: "orders/#"}
        - {name: queue, in: query, required: true, description: Bound queue., schema: {type: string}, example: orders}
      responses:
        <<: *errors
        "204": {description: The binding was removed.}
        "404": *notFound
  /api/v1/topics/messages:
    post:
      operationId: publishMessages
      tags: [topics]
      x-required-role: operator
      summary: Publish messages to a topic
      description: All messages are published in one commit. The request body can have up to 24 MiB, or 1.5 times max_message_size if that is more.
      requestBody:
        required: true
        content:
          application/json:
            schema: {$ref: "#/components/schemas/TopicRequest"}
            example: {topic: orders/new, messages: [{body: hello}]}
      responses:
        <<: *errors
        "200":
          description: One result for each message.
          content: {application/json: {schema: {$ref: "#/components/schemas/TopicResponse"}}}
        "404": *notFound
        "413": *tooLarge
        "422": *rejected
        "429": *overLimit
        "507": *queueFull
  /api/v1/topics/retained:
    get:
      operationId: listRetainedMessages
      tags: [topics]
      x-required-role: operator
      summary: List retained messages
      parameters:
        - *limit10
        - *after
        - {name: filter, in: query, description: Topic filter., schema: {type: string, default: "#"}}
      responses:
        <<: *errors
        "200":
          description: A page of retained messages, sorted by topic.
          content: {application/json: {schema: {$ref: "#/components/schemas/RetainedList"}}}
    delete:
      operationId: deleteRetainedMessages
      tags: [topics]
      x-required-role: operator
      summary: Delete retained messages
      description: One request deletes up to 1,000 messages in one commit. Subscribers receive nothing.
      parameters:
        - {name: filter, in: query, required: true, description: Topic filter., schema: {type: string}, example: "lamps/#"}
        - *after
        - {name: dry_run, in: query, description: Only count the messages., schema: {type: boolean, default: false}}
      responses:
        <<: *errors
        "200":
          description: The number of messages, and the cursor for the rest.
          content: {application/json: {schema: {$ref: "#/components/schemas/RetainedDeleted"}}}
  /api/v1/topics/watch:
    get:
      operationId: watchTopics
      tags: [topics]
      x-required-role: operator
      summary: Watch the messages that are published to topics
      description: >-
        The response continues until the client disconnects or loses access, or the primary stops. Watching has no
        effect on publishers or subscribers. A client that reads too slowly misses messages and is told how many.
      parameters:
        - {name: filter, in: query, required: true, description: Topic filter., schema: {type: string}, example: "lamps/#"}
        - {name: retained, in: query, description: Send the retained messages first., schema: {type: boolean, default: false}}
      responses:
        <<: *errors
        "200":
          description: One JSON object per line.
          content: {application/x-ndjson: {schema: {$ref: "#/components/schemas/WatchEvent"}}}
        "429": *overLimit
  /api/v1/connections:
    get:
      operationId: listConnections
      tags: [clients]
      x-required-role: monitor
      summary: List client connections
      parameters: [*limit100, *after, *search, *sortConnections, *reverse, *protocol, *user, *clientID, *remote, *consumedQueue]
      responses:
        <<: *errors
        "200":
          description: A page of connections.
          content: {application/json: {schema: {$ref: "#/components/schemas/ConnectionList"}}}
    delete:
      operationId: closeConnections
      tags: [clients]
      x-required-role: operator
      summary: Disconnect all matching clients
      description: At least one filter is required, and no filter may be empty.
      parameters: [*protocol, *user, *clientID, *remote, *consumedQueue]
      responses:
        <<: *errors
        "200":
          description: The number of closed connections.
          content: {application/json: {schema: {$ref: "#/components/schemas/ClosedConnections"}}}
  /api/v1/connections/trace:
    get:
      operationId: traceConnections
      tags: [clients]
      x-required-role: operator
      summary: Follow what one client, user or connection does
      description: >-
        At least one of user, client_id and connection is required. The trace covers all shards, and contains no
        credentials, receipt handles or bodies. A reader that is too slow misses events and is told how many.
      parameters:
        - *user
        - *clientID
        - {name: connection, in: query, description: ID of an open connection., schema: {type: integer, format: int64, minimum: 1}}
        - {name: duration, in: query, description: "How long to trace, at most 1h.", schema: {type: string, default: 1m}}
      responses:
        <<: *errors
        "200":
          description: One JSON object per line.
          content: {application/x-ndjson: {schema: {$ref: "#/components/schemas/TraceLine"}}}
        "404": *notFound
        "429": *overLimit
  /api/v1/connections/{connection}:
    parameters:
      - {name: connection, in: path, required: true, description: ID of the connection., schema: {type: integer, format: int64, minimum: 0}}
    get:
      operationId: getConnection
      tags: [clients]
      x-required-role: monitor
      summary: Get a connection with all its subscriptions
      responses:
        <<: *errors
        "200":
          description: The connection.
          content: {application/json: {schema: {$ref: "#/components/schemas/Connection"}}}
        "404": *notFound
    delete:
      operationId: closeConnection
      tags: [clients]
      x-required-role: operator
      summary: Disconnect a client
      responses:
        <<: *errors
        "204": {description: The connection was closed.}
        "404": *notFound
  /api/v1/queues/{queue}/consumers:
    parameters: [*queue]
    get:
      operationId: listConsumers
      tags: [clients]
      x-required-role: monitor
      summary: List the connections that consume a queue
      description: The counts in each connection cover only this queue.
      parameters: [*limit100, *after, *search, *sortConnections, *reverse, *protocol, *user, *clientID, *remote]
      responses:
        <<: *errors
        "200":
          description: A page of connections.
          content: {application/json: {schema: {$ref: "#/components/schemas/ConnectionList"}}}
        "404": *notFound
  /api/v1/sessions:
    get:
      operationId: listSessions
      tags: [clients]
      x-required-role: monitor
      summary: List persistent sessions and durable subscriptions
      parameters:
        - *limit100
        - *after
        - *search
        - {name: sort, in: query, description: "The order. With a count, the highest value comes first.", schema: {type: string, enum: [id, messages, unacked], default: id}}
        - *reverse
        - *protocol
        - *user
        - *clientID
      responses:
        <<: *errors
        "200":
          description: A page of sessions.
          content: {application/json: {schema: {$ref: "#/components/schemas/SessionList"}}}
  /api/v1/sessions/{session}:
    parameters:
      - {name: session, in: path, required: true, description: ID of the session., schema: {type: string}, example: mqtt/sensor-1}
    delete:
      operationId: deleteSession
      tags: [clients]
      x-required-role: operator
      summary: Delete a session with its messages
      responses:
        <<: *errors
        "204": {description: The session was deleted.}
        "404": *notFound
  /api/v1/login:
    post:
      operationId: logIn
      tags: [login]
      x-required-role: none
      summary: Start a console session
      description: >-
        The response sets the session cookie, which is valid on this node for up to 8 hours. The user needs at least
        the monitor role. The request fails with bad_request if authentication is off.
      security: []
      requestBody:
        required: true
        content:
          application/json:
            schema: {$ref: "#/components/schemas/LoginRequest"}
            example: {user: ann, password: secret}
      responses:
        <<: *errors
        "200":
          description: The user and the CSRF token of the session.
          content: {application/json: {schema: {$ref: "#/components/schemas/Identity"}}}
        "413": *tooLarge
    get:
      operationId: getIdentity
      tags: [login]
      x-required-role: monitor
      summary: Get the user name and role of the client
      responses:
        <<: *errors
        "200":
          description: The identity.
          content: {application/json: {schema: {$ref: "#/components/schemas/Identity"}}}
    delete:
      operationId: logOut
      tags: [login]
      x-required-role: monitor
      summary: End the console session
      responses:
        <<: *errors
        "204": {description: The session has ended.}
  /api/v1/oidc:
    get:
      operationId: getOIDC
      tags: [login]
      x-required-role: none
      summary: Check whether the console offers single sign-on
      security: []
      responses:
        <<: *errors
        "200":
          description: The status.
          content: {application/json: {schema: {$ref: "#/components/schemas/OIDCStatus"}}}
    post:
      operationId: startOIDC
      tags: [login]
      x-required-role: none
      summary: Start a login with OpenID Connect
      description: The response sets a cookie that binds the login to this browser for 15 minutes.
      security: []
      requestBody:
        required: true
        content:
          application/json:
            schema: {$ref: "#/components/schemas/OIDCStartRequest"}
            example: {redirect_url: "https://mq.example.org/console/"}
      responses:
        <<: *errors
        "200":
          description: The URL that the browser must open.
          content: {application/json: {schema: {$ref: "#/components/schemas/OIDCStartResponse"}}}
        "413": *tooLarge
    put:
      operationId: finishOIDC
      tags: [login]
      x-required-role: none
      summary: Finish a login with OpenID Connect
      description: The request needs the cookie from the start of the login. The response sets the session cookie.
      security: []
      requestBody:
        required: true
        content:
          application/json:
            schema: {$ref: "#/components/schemas/OIDCFinishRequest"}
            example: {redirect_url: "https://mq.example.org/console/", code: abc, state: def}
      responses:
        <<: *errors
        "200":
          description: The user and the CSRF token of the session.
          content: {application/json: {schema: {$ref: "#/components/schemas/Identity"}}}
        "413": *tooLarge
  /api/v1/node:
    get:
      operationId: getNode
      tags: [node]
      x-required-role: monitor
      summary: Get the version and listener addresses
      responses:
        <<: *errors
        "200":
          description: The node.
          content: {application/json: {schema: {$ref: "#/components/schemas/Node"}}}
  /api/v1/openapi.json:
    get:
      operationId: getOpenAPIJSON
      tags: [node]
      x-required-role: none
      summary: Get this document as JSON
      security: []
      responses:
        <<: *errors
        "200": {description: The OpenAPI document., content: {application/json: {schema: {type: object}}}}
  /api/v1/openapi.yaml:
    get:
      operationId: getOpenAPIYAML
      tags: [node]
      x-required-role: none
      summary: Get this document as YAML
      security: []
      responses:
        <<: *errors
        "200": {description: The OpenAPI document., content: {application/yaml: {schema: {type: object}}}}
  /api/v1/reload:
    post:
      operationId: reloadConfiguration
      tags: [node]
      x-required-role: admin
      summary: Reload this node's configuration
      description: The effect is that of SIGHUP. The status is 400 if the configuration is invalid and nothing was applied.
      responses:
        <<: *errors
        "200":
          description: The configuration was reloaded, except for what `errors` lists.
          content: {application/json: {schema: {$ref: "#/components/schemas/Reloaded"}}}
        "404": *notFound
  /api/v1/reload/preview:
    post:
      operationId: previewReload
      tags: [node]
      x-required-role: admin
      summary: Preview what a reload of this node would change and discard
      responses:
        <<: *errors
        "200":
          description: The estimate. Nothing was changed.
          content: {application/json: {schema: {$ref: "#/components/schemas/ReloadPreview"}}}
  /api/v1/backups:
    get:
      operationId: listBackups
      tags: [backups]
      x-required-role: monitor
      summary: List backups
      responses:
        <<: *errors
        "200":
          description: The backups, sorted by name.
          content: {application/json: {schema: {$ref: "#/components/schemas/BackupList"}}}
        "409": *conflict
    post:
      operationId: createBackup
      tags: [backups]
      x-required-role: admin
      summary: Create a backup
      description: The backup includes every acknowledged write. The request can take up to 10 minutes.
      requestBody:
        required: true
        content:
          application/json:
            schema: {$ref: "#/components/schemas/BackupRequest"}
            example: {name: monday}
      responses:
        <<: *errors
        "201":
          description: The new backup.
          content: {application/json: {schema: {$ref: "#/components/schemas/Backup"}}}
        "409": *conflict
        "413": *tooLarge
  /api/v1/backups/download:
    post:
      operationId: downloadBackup
      tags: [backups]
      x-required-role: admin
      summary: Download a new backup as an archive
      description: >-
        The node keeps no copy. A standby first catches up with the primary. If the node cannot reach a primary, the
        response has a Backup-Warning header. The request has no time limit, but ends if the client reads nothing for
        90 seconds.
      responses:
        <<: *errors
        "200":
          description: A tar archive for `broker restore`. Its last entry holds a SHA-256 hash of the bytes before it.
          content: {application/x-tar: {}}
        "409": *conflict
  /api/v1/backups/{backup}:
    parameters:
      - {name: backup, in: path, required: true, description: Name of the backup., schema: {type: string}, example: monday}
    delete:
      operationId: deleteBackup
      tags: [backups]
      x-required-role: admin
      summary: Delete a backup
      responses:
        <<: *errors
        "204": {description: The backup was deleted.}
        "404": *notFound
        "409": *conflict
  /api/v1/cluster:
    get:
      operationId: getCluster
      tags: [cluster]
      x-required-role: monitor
      summary: Get roles, replication progress and health
      responses:
        <<: *errors
        "200":
          description: The cluster as this node sees it.
          content: {application/json: {schema: {$ref: "#/components/schemas/ClusterStatus"}}}
        "404": *notFound
        "409": *conflict
  /api/v1/cluster/handover:
    post:
      operationId: handOver
      tags: [cluster]
      x-required-role: admin
      summary: Transfer the primary role to a standby
      description: Send this request to the primary. It can take up to 1 minute.
      requestBody:
        required: true
        content:
          application/json:
            schema: {$ref: "#/components/schemas/HandoverRequest"}
            example: {to: b}
      responses:
        <<: *errors
        "204": {description: The role was transferred.}
        "404": *notFound
        "409": *conflict
        "413": *tooLarge
  /api/v1/clock:
    get:
      operationId: getClock
      tags: [cluster]
      x-required-role: monitor
      summary: Compare the broker time with the wall clock
      description: Each shard has its own time. The request also works on a standalone node.
      responses:
        <<: *errors
        "200":
          description: The two times.
          content: {application/json: {schema: {$ref: "#/components/schemas/Clock"}}}
  /api/v1/clock/reset:
    post:
      operationId: resetClock
      tags: [cluster]
      x-required-role: admin
      summary: Set the broker time to the wall clock
      description: >-
        If the times differ, the broker disconnects its clients, corrects the stored times and resumes. Most nodes must agree on
        the wall clock. Poll /api/v1/clock for the result.
      responses:
        <<: *errors
        "202":
          description: The times before the reset.
          content: {application/json: {schema: {$ref: "#/components/schemas/Clock"}}}
        "409": *conflict
  /api/v1/cluster/verify:
    post:
      operationId: verifyCluster
      tags: [cluster]
      x-required-role: admin
      summary: Compare the data of the brokers
      description: Every broker reads its whole store. The request can take up to 10 minutes.
      responses:
        <<: *errors
        "200":
          description: The result of the comparison.
          content: {application/json: {schema: {$ref: "#/components/schemas/ClusterVerify"}}}
        "404": *notFound
        "409": *conflict
  /api/v1/cluster/remove:
    post:
      operationId: removeBroker
      tags: [cluster]
      x-required-role: admin
      summary: Remove a broker from the cluster
      description: The request can take up to 1 minute.
      requestBody:
        required: true
        content:
          application/json:
            schema: {$ref: "#/components/schemas/RemoveRequest"}
            example: {node: d}
      responses:
        <<: *errors
        "204": {description: The broker was removed.}
        "404": *notFound
        "409": *conflict
        "413": *tooLarge
  /api/v1/shards:
    get:
      operationId: listShards
      tags: [cluster]
      x-required-role: monitor
      summary: List the shards
      responses:
        <<: *errors
        "200":
          description: The shards, as the shard of this node sees them.
          content:
            application/json:
              schema: {$ref: "#/components/schemas/ShardList"}
        "404": *notFound
    post:
      operationId: addShard
      tags: [cluster]
      x-required-role: admin
      summary: Add a shard
      description: The shard must be running. The request is safe to repeat, and can take up to 50 seconds.
      requestBody:
        required: true
        content:
          application/json:
            schema: {$ref: "#/components/schemas/AddShardRequest"}
            example: {shard: 1}
      responses:
        <<: *errors
        "204": {description: The shard is active.}
        "404": *notFound
        "409": *conflict
        "413": *tooLarge
  /api/v1/shards/{shard}/drain:
    parameters:
      - {name: shard, in: path, required: true, description: Number of the shard., schema: {type: integer, minimum: 0, maximum: 65535}, example: 1}
    post:
      operationId: drainShard
      tags: [cluster]
      x-required-role: admin
      summary: Stop sending to a shard, and retire it once it is empty
      description: The request is safe to repeat. The drain is complete once listShards shows the shard as retired.
      responses:
        <<: *errors
        "204": {description: The shard is draining or retired.}
        "404": *notFound
        "409": *conflict
  /api/v1/shards/{shard}/resume:
    parameters:
      - {name: shard, in: path, required: true, description: Number of the shard., schema: {type: integer, minimum: 0, maximum: 65535}, example: 1}
    get:
      operationId: previewShardConfirmation
      tags: [cluster]
      x-required-role: monitor
      summary: Describe what a suspended shard has lost
      responses: &shardConfirmation
        <<: *errors
        "200":
          description: The consequences of the confirmation.
          content:
            application/json:
              schema: {$ref: "#/components/schemas/ShardConfirmation"}
        "404": *notFound
        "409": *conflict
    post:
      operationId: resumeShard
      tags: [cluster]
      x-required-role: admin
      summary: Accept that a suspended shard has lost data, and use it again
      description: The request does nothing if the shard is not suspended.
      parameters:
        - name: preview
          in: query
          description: The ID that previewShardConfirmation returned. Required if the confirmation discards messages. The response is 409 if the effects have changed.
          schema: {type: string}
      responses: *shardConfirmation
  /api/v1/cluster/replace:
    post:
      operationId: replaceLogMember
      tags: [cluster]
      x-required-role: admin
      summary: Let a waiting node replace a log member although writes may be lost
      description: >-
        This operation is needed only if more than one log member has lost its data directory. Unless `confirm` repeats
        the node's name, nothing changes and the response is a 400 error that describes the possible loss.
      requestBody:
        required: true
        content:
          application/json:
            schema: {$ref: "#/components/schemas/ReplaceRequest"}
            example: {node: c, confirm: c}
      responses:
        <<: *errors
        "204": {description: The waiting node has received the confirmation.}
        "404": *notFound
        "409": *conflict
        "413": *tooLarge
  /api/v1/cluster/reseed:
    post:
      operationId: reseedCluster
      tags: [cluster]
      x-required-role: admin
      summary: Start a new replication log from the data of this node
      description: Use this operation only if the replication log is lost. The request can take up to 10 minutes.
      requestBody:
        required: true
        content:
          application/json:
            schema: {$ref: "#/components/schemas/ReseedRequest"}
            example: {confirm: a}
      responses:
        <<: *errors
        "204": {description: The new log was started.}
        "404": *notFound
        "409": *conflict
        "413": *tooLarge
  /api/v1/resources:
    get:
      operationId: getResources
      tags: [monitoring]
      x-required-role: monitor
      summary: Get the disk space, memory and connections that the primary uses
      responses:
        <<: *errors
        "200":
          description: The resource usage.
          content: {application/json: {schema: {$ref: "#/components/schemas/Resources"}}}
  /api/v1/history:
    get:
      operationId: getHistory
      tags: [monitoring]
      x-required-role: monitor
      summary: Get the last hour of activity of the primary
      description: The history is lost on a restart or failover.
      parameters: [*since]
      responses:
        <<: *errors
        "200":
          description: The history.
          content: {application/json: {schema: {$ref: "#/components/schemas/NodeHistory"}}}
  /api/v1/queues/{queue}/history:
    parameters: [*queue]
    get:
      operationId: getQueueHistory
      tags: [monitoring]
      x-required-role: monitor
      summary: Get the last hour of activity of a queue
      description: Only the 200 queues with the most messages and recent traffic have samples.
      parameters: [*since]
      responses:
        <<: *errors
        "200":
          description: The history.
          content: {application/json: {schema: {$ref: "#/components/schemas/QueueHistory"}}}
        "404": *notFound
  /livez:
    get:
      operationId: checkLiveness
      tags: [monitoring]
      x-required-role: none
      summary: Check whether the process is alive
      description: The check fails if the process needs a restart.
      security: []
      parameters: [*verbose]
      responses: *health
  /readyz:
    get:
      operationId: checkReadiness
      tags: [monitoring]
      x-required-role: none
      summary: Check whether the node can serve clients
      description: On a primary, the verbose response also names unreachable shards. They do not affect the result.
      security: []
      parameters: [*verbose]
      responses: *health
  /primaryz:
    get:
      operationId: checkPrimary
      tags: [monitoring]
      x-required-role: none
      summary: Check whether the node is a ready primary or standalone node
      security: []
      parameters: [*verbose]
      responses: *health
  /healthz:
    get:
      operationId: checkHealthz
      tags: [monitoring]
      x-required-role: none
      summary: Check readiness (alias of /readyz)
      security: []
      parameters: [*verbose]
      responses: *health
  /health:
    get:
      operationId: checkHealth
      tags: [monitoring]
      x-required-role: none
      summary: Check readiness (alias of /readyz)
      security: []
      parameters: [*verbose]
      responses: *health
  /metrics:
    get:
      operationId: getMetrics
      tags: [monitoring]
      x-required-role: monitor
      summary: Get Prometheus metrics
      description: At most four scrapes can run at once.
      responses:
        "200":
          description: The metrics in the Prometheus exposition format.
          content: {text/plain: {schema: {type: string}, example: "broker_queues 3\n"}}
        "401": {$ref: "#/components/responses/Unauthenticated"}
        "403": {$ref: "#/components/responses/Forbidden"}
        "500": {description: No metrics could be gathered., content: {text/plain: {schema: {type: string}}}}
        "503":
          description: Too many scrapes are running (text), or an authenticator is unavailable (JSON).
          content:
            <<: *error
            text/plain: {schema: {type: string}}

components:
  securitySchemes:
    bearer: {type: http, scheme: bearer, description: A static token from admin.tokens or a JWT.}
    basic: {type: http, scheme: basic, description: A user name and password. A token can be sent as the password.}
    session:
      type: apiKey
      in: cookie
      name: leasemq_session
      description: >-
        The cookie that logIn sets. The real name has a suffix that depends on the host and port, so use a cookie jar.
    csrf:
      type: apiKey
      in: header
      name: X-CSRF-Token
      description: The csrf_token of a console session. It is checked in all requests except GET, HEAD and OPTIONS.

  parameters:
    Queue:
      name: queue
      in: path
      required: true
      description: Name of the queue, up to 256 bytes of UTF-8. Escape a slash as %2F.
      schema: {type: string, minLength: 1}
      example: orders
    After:
      name: after
      in: query
      description: The value of next from the previous page.
      schema: {type: string}
    PageLimit:
      name: limit
      in: query
      description: Maximum number of entries.
      schema: {type: integer, minimum: 1, maximum: 1000, default: 100}
    SmallPageLimit:
      name: limit
      in: query
      description: Maximum number of entries.
      schema: {type: integer, minimum: 1, maximum: 100, default: 10}
    Protocol:
      name: protocol
      in: query
      description: Match only this protocol, such as stomp or mqtt.
      schema: {type: string}
    User:
      name: user
      in: query
      description: Match only this user.
      schema: {type: string}
    ClientID:
      name: client_id
      in: query
      description: Match only this client ID.
      schema: {type: string}
    Remote:
      name: remote
      in: query
      description: Match only this client address, with or without a port.
      schema: {type: string}
    ConsumedQueue:
      name: queue
      in: query
      description: Match only consumers of this queue.
      schema: {type: string}
    Since:
      name: since
      in: query
      allowEmptyValue: true
      description: Return only the samples that are newer than this time.
      schema: {type: string, format: date-time}
    Verbose:
      name: verbose
      in: query
      description: If present with any value, also list the checks that passed.
      schema: {type: string}

  responses:
    BadRequest:
      description: >-
        The request is invalid. Codes include bad_request, invalid_name, invalid_settings, invalid_argument,
        invalid_topic, invalid_dead_letter_queue, missing_group, missing_dedup_id and no_route.
      content: *error
    Unauthenticated:
      description: The credentials are missing, invalid or revoked. The code is unauthenticated.
      headers:
        WWW-Authenticate: {required: true, description: The supported schemes., schema: {type: string}}
      content: *error
    Forbidden:
      description: >-
        The role or CSRF token is missing (forbidden), or the Host or Origin header is not allowed (foreign_host,
        foreign_origin).
      content: *error
    NotFound:
      description: >-
        A resource does not exist. Codes include no_queue, no_connection, no_session, no_binding, no_task,
        no_move_target, no_backup and no_cluster.
      content: *error
    Conflict:
      description: >-
        The current state does not allow the request. Codes include queue_exists, task_active, backup_exists,
        cluster_state and no_store.
      content: *error
    TooLarge:
      description: The request body or a message is too large. The code is too_large.
      content: *error
    Rejected:
      description: An interceptor, such as JSON Schema validation, rejected a message. The code is rejected.
      content: *error
    OverLimit:
      description: >-
        A limit was reached. Codes include too_many_in_flight, too_many_tasks, too_many_bindings and quota_exceeded.
      content: *error
    Internal:
      description: The broker failed. The code is internal or corrupt.
      content: *error
    Unavailable:
      description: >-
        The broker cannot serve the request now. Codes include not_primary, standby, disk_full, draining, stopped, busy and
        timed_out. A request that a failover interrupted may or may not have taken effect.
      headers:
        Retry-After: {required: true, description: Seconds to wait before a retry., schema: {type: integer}}
      content: *error
    QueueFull:
      description: A queue has reached max_messages or max_size. The code is queue_full.
      content: *error
    Healthy:
      description: All checks passed.
      content: {text/plain: {schema: {type: string}, example: "ok\n"}}
    Unhealthy:
      description: A check failed. The body has one line for each failed check.
      content: {text/plain: {schema: {type: string}, example: "[-] relay: no primary\nfailed\n"}}

  schemas:
    ErrorResponse:
      type: object
      description: The body of an error response.
      example: {error: {code: no_queue, message: "queue does not exist: orders"}}
      required: [error]
      properties:
        error: {$ref: "#/components/schemas/Error"}
    Error:
      type: object
      description: A failure.
      required: [code, message]
      properties:
        code: {type: string, description: "A stable identifier, such as no_queue."}
        message: {type: string, description: An explanation for people. The text can change.}
    Queue:
      type: object
      description: The settings and statistics of a queue.
      required: [name, kind, consumers, stats, settings, effective_settings]
      properties:
        name: {type: string, example: orders}
        kind: {type: string, enum: [standard, fifo, priority, memory]}
        created_at: {type: string, format: date-time}
        modified_at: {type: string, format: date-time, description: When the settings last changed.}
        paused_at: {type: string, format: date-time, description: When delivery was paused. Absent unless the queue is paused.}
        consumers: {type: integer, description: Number of subscriptions and waiting long polls.}
        stats: {$ref: "#/components/schemas/Stats"}
        settings:
          description: The values that were set on the queue itself. Writing them back changes nothing.
          allOf: [{$ref: "#/components/schemas/QueueSettings"}]
        effective_settings:
          description: The values in effect, including those of policies and the defaults.
          allOf: [{$ref: "#/components/schemas/QueueSettings"}]
        origins:
          type: object
          additionalProperties: {type: string}
          example: {retention: default}
          description: The source of each setting, which is file, explicit, default or policy PATTERN.
        overridden:
          type: object
          additionalProperties: {type: string}
          example: {visibility_timeout: 1m}
          description: >-
            The value in the configuration file of each declared setting that now has another value. The file's value
            applies again at the next start, failover or reload, unless the setting cannot be changed.
        placement: {$ref: "#/components/schemas/Placement"}
        internal: {type: boolean, description: The queue belongs to a session or subscription.}
        dead_letter_sources:
          type: array
          items: {type: string}
          description: Up to 100 queues that use this one as their dead-letter queue. Only getQueue returns it.
    Placement:
      type: object
      description: The shards that hold the messages of a queue. Absent if the queue is only on shard 0.
      required: [sends, partitions, counts]
      properties:
        sends: {type: array, items: {type: integer}, description: Shards that take new messages.}
        partitions:
          type: array
          items: {type: integer}
          description: Shards that consumers receive from. These also include shards with earlier messages or dead letters.
        counts:
          type: array
          items: {$ref: "#/components/schemas/PartitionCounts"}
          description: The message counts of each partition. A partition is omitted if its shard did not respond.
    PartitionCounts:
      type: object
      description: The message counts of one partition of a queue.
      required: [shard, messages, ready, in_flight, delayed]
      properties:
        shard: {type: integer}
        messages: {type: integer, format: int64}
        ready: {type: integer, format: int64}
        blocked: {type: integer, format: int64}
        in_flight: {type: integer, format: int64}
        delayed: {type: integer, format: int64}
    CreateQueueRequest:
      type: object
      description: >-
        A queue to create. The response of getQueue is a valid request, and creates a queue with the same settings and defaults.
      additionalProperties: false
      required: [name]
      properties:
        name:
          type: string
          minLength: 1
          maxLength: 256
          description: Up to 256 bytes of UTF-8. A name that ends in .fifo creates a FIFO queue.
        settings: {$ref: "#/components/schemas/QueueSettingsUpdate"}
        kind: {type: string, nullable: true, description: Ignored.}
        created_at: {type: string, format: date-time, nullable: true, description: Ignored.}
        modified_at: {type: string, format: date-time, nullable: true, description: Ignored.}
        paused_at: {type: string, format: date-time, nullable: true, description: Ignored.}
        consumers: {type: integer, nullable: true, description: Ignored.}
        stats: {type: object, nullable: true, description: Ignored.}
        effective_settings: {type: object, nullable: true, description: The values whose origin is default become the defaults of the new queue.}
        origins: {type: object, additionalProperties: {type: string}, nullable: true, description: See effective_settings.}
        overridden: {type: object, additionalProperties: {type: string}, nullable: true, description: Ignored.}
        placement: {type: object, nullable: true, description: Ignored.}
        dead_letter_sources: {type: array, items: {type: string}, nullable: true, description: Ignored.}
    Stats:
      type: object
      description: >-
        The message counts of a queue. The counters published, delivered, redelivered, acknowledged, dead_lettered and
        expired start at zero when a node becomes the primary.
      required: [messages, ready, blocked, in_flight, delayed, bytes, waiters, enqueued, published, delivered, redelivered, acknowledged, dead_lettered, expired]
      properties:
        messages: {type: integer, format: int64, description: "Number of ready, blocked, in-flight and delayed messages."}
        ready: {type: integer, format: int64, description: "Messages that can be received now, unless the queue is paused."}
        blocked:
          type: integer
          format: int64
          description: Messages that wait for an earlier message of their group, or for the consumer that has their group.
        in_flight: {type: integer, format: int64, description: Messages that were received and are not yet settled.}
        delayed: {type: integer, format: int64, description: Messages whose delay has not ended.}
        bytes: {type: integer, format: int64, description: Total size of the bodies and attributes in bytes.}
        oldest: {type: string, format: date-time, description: When the oldest message was enqueued.}
        in_rate: {type: number, format: double, description: Messages published per second in a recent period of 5 to 15 seconds.}
        out_rate: {type: number, format: double, description: Messages acknowledged per second in that period.}
        waiters: {type: integer, description: Receive requests that are waiting for a message.}
        enqueued: {type: integer, format: int64, description: Messages enqueued since the queue was created.}
        partial:
          type: boolean
          description: A shard that has a partition of the queue did not respond, so the counts lack that partition.
        published:
          type: integer
          format: int64
          description: Messages that entered the queue, including topic copies, dead letters and moved messages.
        delivered: {type: integer, format: int64, description: Deliveries to consumers.}
        redelivered: {type: integer, format: int64, description: Deliveries of messages that had been delivered before.}
        acknowledged: {type: integer, format: int64, description: Messages that consumers acknowledged or deleted.}
        dead_lettered: {type: integer, format: int64, description: Messages moved to the dead-letter queue.}
        expired: {type: integer, format: int64, description: Messages that expired.}
    QueueList:
      type: object
      description: A page of queues.
      required: [queues]
      properties:
        queues: {type: array, items: {$ref: "#/components/schemas/Queue"}}
        next: {type: string, description: The after parameter for the next page. Absent on the last page.}
    Overview:
      type: object
      description: A summary of all queues.
      required: [queues, messages, enqueued, largest, others, dead_letters, attention]
      properties:
        queues: {type: integer, description: "Number of queues, without the internal ones."}
        internal_queues: {type: integer, description: Number of internal queues.}
        messages: {type: integer, format: int64, description: Messages in all queues.}
        enqueued: {type: integer, format: int64, description: Messages enqueued since the queues were created.}
        largest:
          type: array
          items: {$ref: "#/components/schemas/QueueLoad"}
          description: The queues with the most messages.
        others: {type: integer, format: int64, description: Messages in queues that are not listed in largest.}
        dead_letters:
          type: array
          items: {$ref: "#/components/schemas/QueueLoad"}
          description: Dead-letter queues that hold messages or have partial counts. At most 100 dead-letter queues are examined.
        partial: {type: boolean, description: "A shard did not respond, so the totals lack its messages."}
        attention:
          type: array
          items: {$ref: "#/components/schemas/Attention"}
          description: Up to 20 queues that need attention, the most urgent first.
        stopped: {type: array, items: {type: string}, description: "Up to 20 subscriptions, forwarding rules and redrive policies whose users lack access, and then the number of others."}
        more_attention: {type: boolean, description: More queues need attention than are listed.}
    Attention:
      type: object
      description: Why a queue needs attention. Its explanation has the details.
      required: [name, code, text, messages]
      properties:
        name: {type: string}
        code: {type: string, description: "One of deliveries_failing, backlog_growing, stalled and paused. More may be added."}
        text: {type: string, description: What the broker has found. The wording may change.}
        messages: {type: integer, format: int64, description: Messages that are waiting or in flight on the shard that reports the queue.}
    QueueLoad:
      type: object
      description: The name and statistics of a queue.
      required: [name, stats]
      properties:
        name: {type: string}
        stats: {$ref: "#/components/schemas/Stats"}
    DeadLetters:
      type: object
      description: A page of dead-letter queues.
      required: [queues]
      properties:
        queues: {type: array, items: {$ref: "#/components/schemas/DeadLetterQueue"}}
        next: {type: string, description: The after parameter for the next page. Absent on the last page.}
    DeadLetterQueue:
      type: object
      description: A dead-letter queue.
      required: [name, stats, sources]
      properties:
        name: {type: string}
        missing: {type: boolean, description: The queue is configured as a dead-letter queue but does not exist.}
        stats: {$ref: "#/components/schemas/Stats"}
        sources:
          type: array
          items: {type: string}
          maxItems: 10
          description: Queues that use this dead-letter queue.
        more_sources: {type: boolean, description: The list of sources is truncated.}
    FailureList:
      type: object
      description: A part of the messages of a queue, counted by source queue and failure cause.
      required: [messages, failures]
      properties:
        messages: {type: integer}
        failures: {type: array, items: {$ref: "#/components/schemas/Failure"}, description: The largest group comes first.}
        examined: {type: integer, description: How many messages were tested for this page.}
        damaged: {type: integer, description: How many corrupt messages were skipped for this page.}
        next: {type: string, description: The after parameter for the next page. Absent on the last page.}
    Failure:
      type: object
      description: A group of messages with the same source queue and failure cause.
      required: [source, reason, cause, messages]
      properties:
        source: {type: string, description: Empty for messages that were sent directly to the dead-letter queue.}
        reason: {type: string, description: "One of max_receives, expired and rejected. Empty if source is empty."}
        explanation: {type: string, description: What the consumer said about the failure.}
        cause: {type: string, description: The value of the parameter cause that finds these messages.}
        messages: {type: integer}
        last: {type: string, format: date-time, description: When the latest of these messages was dead-lettered.}
    RawText:
      description: A string, or an object if the text is not valid UTF-8.
      oneOf:
        - {type: string}
        - {type: object, required: [base64], properties: {base64: {type: string, format: byte}}}
    ExportedAttribute:
      type: object
      description: A user attribute, or data that a protocol keeps with a message. Set either value or value_base64.
      required: [name]
      properties:
        kind: {type: string, enum: [system, property], description: Absent for a user attribute.}
        name: {$ref: "#/components/schemas/RawText"}
        type: {$ref: "#/components/schemas/RawText"}
        value: {type: string}
        value_base64: {type: string, format: byte}
    ExportedMessage:
      type: object
      description: A message with all its stored properties. Set either body or body_base64.
      additionalProperties: false
      properties:
        id: {type: string, description: Message ID. An import generates one if it is absent.}
        body: {type: string}
        body_base64: {type: string, format: byte}
        attributes: {type: array, items: {$ref: "#/components/schemas/ExportedAttribute"}}
        protocol:
          type: string
          enum: [core, sqs, stomp, mqtt, admin, openwire, amqp, plugin]
          description: The protocol that published the message, which gives the attributes their meaning.
        topic: {type: string, description: The topic to which the message was published.}
        group: {$ref: "#/components/schemas/RawText"}
        dedup_id: {$ref: "#/components/schemas/RawText"}
        content_type: {$ref: "#/components/schemas/RawText"}
        priority: {type: integer, minimum: 0, maximum: 9}
        delay: {type: string, pattern: *duration, description: The delay that remained at the time of the export.}
        enqueued_at: {type: string, format: date-time, description: An imported message gets a new enqueue time.}
        expires_at: {type: string, format: date-time}
        dead_letter: {$ref: "#/components/schemas/DeadLetter"}
        prior_receives: {type: integer, format: int64, description: Receives before the message was dead-lettered.}
        state: {type: string, description: The state at the time of the export. An import ignores it.}
    ExportList:
      type: object
      description: A page of exported messages.
      required: [messages]
      properties:
        messages: {type: array, items: {$ref: "#/components/schemas/ExportedMessage"}}
        examined: {type: integer, description: How many messages were tested for this page.}
        damaged: {type: integer, description: How many corrupt messages were skipped for this page.}
        next: {type: string, description: The after parameter for the next page. Absent on the last page.}
    ImportResult:
      type: object
      description: What became of the lines of an import, which are numbered from 1.
      required: [imported]
      properties:
        imported: {type: integer, description: Number of messages that were added.}
        duplicates: {type: array, items: {type: integer}, description: Lines that deduplication kept out of the queue.}
        expired: {type: array, items: {type: integer}, description: Imported lines whose expiry time has passed.}
        failed_line: {type: integer, description: The line that has the error. It and later lines were not imported.}
        error: {$ref: "#/components/schemas/Error"}
    Attribute:
      type: object
      description: A message attribute, which follows the SQS rules. Set either value or value_base64.
      required: [name]
      properties:
        name: {type: string, description: "Up to 256 bytes of letters, digits, dots, hyphens and underscores."}
        type:
          type: string
          description: String (the default), Number or Binary, optionally followed by a dot and a label.
        value: {type: string, description: The value as text.}
        value_base64: {type: string, format: byte, description: The value as binary data.}
    NewMessage:
      type: object
      description: A message to send. Set either body or body_base64. The body is limited by max_message_size, which is 16 MiB by default.
      additionalProperties: false
      properties:
        body: {type: string, nullable: true, description: The body as text.}
        body_base64: {type: string, format: byte, nullable: true, description: The body as binary data.}
        attributes: {type: array, items: {$ref: "#/components/schemas/Attribute"}, nullable: true}
        group:
          type: string
          maxLength: 256
          nullable: true
          description: Message group, up to 256 bytes. FIFO queues require it.
        dedup_id: {type: string, nullable: true, description: Deduplication ID. Only FIFO queues accept it.}
        content_type: {type: string, nullable: true, description: MIME type of the body.}
        priority:
          type: integer
          minimum: 0
          maximum: 9
          default: 4
          nullable: true
          description: Priority queues deliver higher values first.
        delay:
          type: string
          pattern: *duration
          nullable: true
          description: >-
            Delivery delay, up to 365d. Defaults to the delay of the queue. FIFO and memory queues reject it.
        ttl: {type: string, pattern: *duration, nullable: true, description: Time to live.}
    PublishRequest:
      type: object
      description: Messages to send to a queue.
      additionalProperties: false
      required: [messages]
      properties:
        messages: {type: array, items: {$ref: "#/components/schemas/NewMessage"}, minItems: 1, maxItems: 100}
    PublishResponse:
      type: object
      description: One entry for each message of the request.
      required: [messages]
      properties:
        messages: {type: array, items: {$ref: "#/components/schemas/Published"}}
    Published:
      type: object
      description: The result of sending one message.
      required: [id, sequence]
      properties:
        id: {type: string, description: Message ID.}
        sequence: {type: string, pattern: "^[0-9]+$", description: "Sequence number of the message. It is a string because it exceeds 2^53."}
        duplicate: {type: boolean, description: "The message was not stored again, because it is a duplicate."}
    Message:
      type: object
      description: A received, peeked or retained message.
      required: [id, sequence, priority, enqueued_at, receives]
      properties:
        id: {type: string, description: Message ID.}
        sequence: {type: string, pattern: "^[0-9]+$", description: "Sequence number of the message. It is a string because it exceeds 2^53."}
        body: {type: string, example: hello, description: "The body, if it is valid UTF-8 and not empty."}
        body_base64: {type: string, format: byte, description: "The body, if it is not valid UTF-8, or exceeds 16 MiB and has control characters."}
        attributes: {type: array, items: {$ref: "#/components/schemas/Attribute"}}
        topic: {type: string, description: The topic to which the message was published.}
        group: {type: string, description: Message group.}
        dedup_id: {type: string, description: Deduplication ID.}
        content_type: {type: string, description: MIME type of the body.}
        priority: {type: integer, minimum: 0, maximum: 9}
        enqueued_at: {type: string, format: date-time}
        expires_at: {type: string, format: date-time, description: "The end of the TTL or of the queue's retention, whichever is first."}
        receives: {type: integer, format: int64, description: How often the message has been received.}
        first_received: {type: string, format: date-time}
        dead_letter: {$ref: "#/components/schemas/DeadLetter"}
        receipt: {type: string, description: The receipt handle for settleMessages.}
        redelivered:
          type: boolean
          description: The message was delivered before. Only receiveMessages sets this field.
        state: {type: string, enum: *states, description: Only peekMessages sets this field.}
        visible_at:
          type: string
          format: date-time
          description: When a delayed or in-flight message becomes available. Only peekMessages sets this field.
        blocked_by:
          type: string
          description: ID of the earlier message that a blocked message waits for. Absent if it waits for its group's consumer.
        receiver: {$ref: "#/components/schemas/Client"}
        received_at:
          type: string
          format: date-time
          description: When the receiver got this message, or the one that blocks it.
    DeadLetter:
      type: object
      description: Why and from which queue a message was dead-lettered.
      required: [source, reason, at]
      properties:
        source: {type: string, description: Name of the source queue.}
        reason: {type: string, enum: [max_receives, expired, rejected]}
        at: {type: string, format: date-time}
    MessageList:
      type: object
      description: A list of messages. The broker shortens the list if the bodies are large.
      required: [messages]
      properties:
        messages: {type: array, items: {$ref: "#/components/schemas/Message"}}
        examined: {type: integer, description: How many messages peekMessages tested for this page.}
        damaged: {type: integer, description: How many corrupt messages were skipped for this page.}
        next: {type: string, description: The after parameter for the next page. Absent on the last page.}
    ReceiveRequest:
      type: object
      description: Options for receiving messages.
      additionalProperties: false
      properties:
        max: {type: integer, minimum: 1, maximum: 100, default: 1, description: Maximum number of messages.}
        visibility:
          type: string
          pattern: *duration
          nullable: true
          description: How long to hide the messages, up to 12h. Defaults to the visibility timeout of the queue.
        wait:
          type: string
          pattern: *duration
          default: 0s
          nullable: true
          description: How long to wait for a message, up to 20s.
        attempt_id:
          type: string
          nullable: true
          description: For FIFO queues only. A retry with the same ID returns the same messages.
    SettleRequest:
      type: object
      description: The outcomes of processing messages.
      additionalProperties: false
      required: [settlements]
      properties:
        settlements: {type: array, items: {$ref: "#/components/schemas/Settlement"}, minItems: 1, maxItems: 100}
    Settlement:
      type: object
      description: The outcome of processing one message.
      additionalProperties: false
      required: [receipt, action]
      properties:
        receipt: {type: string, description: The receipt handle of the message.}
        action:
          type: string
          enum: [delete, extend, release, reject, dead_letter]
          description: >-
            The action delete removes the message, extend hides it for the delay, release makes it ready after the
            delay, and reject applies the redelivery policy. The action dead_letter moves the message to the
            dead-letter queue, or deletes the message if no such queue is configured.
        delay:
          type: string
          pattern: *duration
          nullable: true
          description: Not allowed with the actions delete and dead_letter.
    SettleResponse:
      type: object
      description: One entry for each settlement of the request.
      required: [results]
      properties:
        results: {type: array, items: {$ref: "#/components/schemas/SettleResult"}}
    SettleResult:
      type: object
      description: The result of a settlement. Error codes include bad_receipt, receipt_expired and not_in_flight.
      properties:
        error: {$ref: "#/components/schemas/Error"}
    TaskRequest:
      type: object
      description: Options of a task.
      additionalProperties: false
      properties:
        destination:
          type: string
          nullable: true
          description: If omitted, each message returns to the queue from which it was dead-lettered.
        rate:
          type: integer
          minimum: 0
          maximum: 500
          nullable: true
          description: Messages per second. The default is 0, which means unlimited.
        filter: {$ref: "#/components/schemas/MessageFilter"}
        count: {type: integer, format: int64, minimum: 1, description: Most messages to take. The default is all.}
        delete: {type: boolean, nullable: true, description: Delete the messages. Needs a filter and no destination.}
        dry_run: {type: boolean, nullable: true, description: Only count the messages.}
    MessageFilter:
      type: object
      nullable: true
      additionalProperties: false
      description: >-
        Selects messages in any state, with the conditions of a search. At least one is required. Without a filter,
        the task moves the ready messages.
      properties:
        id: {type: array, items: {type: string}, maxItems: 1000, nullable: true}
        text: {type: string, nullable: true}
        selector: {type: string, nullable: true}
        state:
          type: array
          items: {type: string, enum: [ready, in_flight, delayed, backoff, blocked, paused, expired]}
          nullable: true
        group: {type: string, nullable: true}
        older_than: {type: string, pattern: *duration, nullable: true}
        newer_than: {type: string, pattern: *duration, nullable: true}
        source: {type: string, nullable: true}
        cause: {type: string, nullable: true}
    TaskPreview:
      type: object
      description: The result of a dry run.
      required: [matched]
      properties:
        matched: {type: integer, format: int64, description: Messages that the task would select now.}
        partial: {type: boolean, description: "The count stopped after 20 seconds, so more messages may match."}
    Task:
      type: object
      description: A background task that moves messages between queues, or deletes them.
      required: [id, source, state, started_at, total, action, moved, deleted]
      properties:
        id: {type: string}
        source: {type: string}
        destination: {type: string, description: Absent if messages return to their source queues or are deleted.}
        filtered: {type: boolean, description: The task has a filter.}
        rate: {type: integer, description: Messages per second. Absent if unlimited.}
        state: {type: string, enum: [running, completed, cancelling, cancelled, failed]}
        failure:
          type: string
          enum: [no_destination, no_origin, destination_full, unreadable, time_over, too_large]
          description: Why the task failed.
        started_at: {type: string, format: date-time}
        total: {type: integer, format: int64, description: "Ready messages when the task started. With a filter, the matches found so far."}
        action: {type: string, enum: [move, redrive, delete]}
        moved: {type: integer, format: int64, description: Messages moved so far.}
        deleted: {type: integer, format: int64, description: Messages deleted so far.}
        skipped: {type: integer, format: int64, description: Messages that have no source queue to return to.}
        examined: {type: integer, format: int64, description: Messages examined so far.}
        to_examine: {type: integer, format: int64, description: Messages in the source queue when the task started.}
        expired: {type: integer, format: int64, description: Messages that expired instead of being moved.}
    TaskList:
      type: object
      description: Recent tasks.
      required: [tasks]
      properties:
        tasks: {type: array, items: {$ref: "#/components/schemas/Task"}}
    TaskProgress:
      type: object
      description: The result of canceling a task.
      required: [action, moved, deleted]
      properties:
        action: {type: string, enum: [move, redrive, delete]}
        moved: {type: integer, format: int64, description: Messages moved so far.}
        deleted: {type: integer, format: int64, description: Messages deleted so far.}
    BindRequest:
      type: object
      description: A binding to create.
      additionalProperties: false
      required: [filter, queue]
      properties:
        filter:
          type: string
          minLength: 1
          description: >-
            Topic filter. A plus sign matches one level, and a final number sign matches the remaining levels.
        queue: {type: string, minLength: 1, description: The queue that receives the copies.}
        selector: {type: string, nullable: true, description: JMS selector. Only matching messages are copied.}
    Binding:
      type: object
      description: A rule that copies messages from matching topics to a queue.
      required: [filter, queue, origin]
      properties:
        filter: {type: string, description: Topic filter.}
        queue: {type: string}
        origin:
          type: string
          description: What created the binding, such as core, sqs, stomp, mqtt, admin or plugin.
        no_local: {type: string, description: ID of a publisher whose messages are not copied.}
        selector: {type: string, description: JMS selector.}
    BindingList:
      type: object
      description: A page of bindings.
      required: [bindings]
      properties:
        bindings: {type: array, items: {$ref: "#/components/schemas/Binding"}}
        next: {type: string, description: The after parameter for the next page. Absent on the last page.}
    TopicRequest:
      type: object
      description: Messages to publish to a topic.
      additionalProperties: false
      required: [topic, messages]
      properties:
        topic: {type: string, minLength: 1, description: Levels are separated by slashes. Wildcards are not allowed.}
        messages: {type: array, items: {$ref: "#/components/schemas/NewMessage"}, minItems: 1, maxItems: 100}
        retain:
          type: boolean
          nullable: true
          description: Retain the last message. If its body is empty, the retained message is deleted instead.
    TopicResponse:
      type: object
      description: One entry for each message of the request.
      required: [messages]
      properties:
        messages: {type: array, items: {$ref: "#/components/schemas/TopicPublished"}}
    TopicPublished:
      type: object
      description: The result of publishing one message.
      required: [id, queues]
      properties:
        id: {type: string, description: Message ID.}
        queues: {type: integer, description: Queues that received a copy.}
        full: {type: integer, description: Queues skipped because they were full.}
        too_large: {type: integer, description: Queues skipped because of their message size limit.}
    Retained:
      type: object
      description: The retained message of a topic.
      required: [topic, message]
      properties:
        topic: {type: string}
        message: {$ref: "#/components/schemas/Message"}
    RetainedDeleted:
      type: object
      description: The result of deleting one page of retained messages.
      required: [deleted]
      properties:
        deleted: {type: integer, description: "Messages that were deleted, or that would be in a dry run."}
        next: {type: string, description: The after parameter that continues the deletion. Absent if it is complete.}
    WatchEvent:
      type: object
      description: One line of a topic watch. An empty object is a heartbeat, which is sent every 5 seconds.
      properties:
        message: {$ref: "#/components/schemas/Message"}
        retained: {type: boolean, description: The message was retained before the watch began.}
        missed: {type: integer, format: int64, description: Messages that were skipped here because the client is too slow.}
        error: {$ref: "#/components/schemas/Error"}
    RetainedList:
      type: object
      description: A page of retained messages.
      required: [retained]
      properties:
        retained: {type: array, items: {$ref: "#/components/schemas/Retained"}}
        next: {type: string, description: The after parameter for the next page. Absent on the last page.}
    ConnectionList:
      type: object
      description: A page of connections.
      required: [connections, total]
      properties:
        connections: {type: array, items: {$ref: "#/components/schemas/Connection"}}
        total: {type: integer, description: Number of matching connections on all pages.}
        missing_shards:
          type: array
          items: {type: integer}
          description: Shards that did not respond. Their connections are neither listed nor counted.
        next: {type: string, description: The after parameter for the next page. Absent on the last page.}
    Connection:
      type: object
      description: A client connection.
      required: [id, protocol, remote, subscriptions, unacked, connected_at, consumers, traffic]
      properties:
        id: {type: integer, format: int64}
        protocol: {type: string, example: stomp}
        user: {type: string}
        client_id: {type: string}
        remote: {type: string, description: Address and port of the client.}
        shard: {type: integer, description: The shard whose primary serves the connection. Absent with one shard.}
        subscriptions: {type: integer, description: Number of subscriptions.}
        unacked: {type: integer, description: Number of unacknowledged messages.}
        connected_at: {type: string, format: date-time}
        consumers:
          type: array
          items: {$ref: "#/components/schemas/Consumer"}
          description: The subscriptions. In a list of connections, at most 20 are included.
        version: {type: string, description: "Version of the protocol. For SQS, JSON or Query.", example: "1.2"}
        tls: {$ref: "#/components/schemas/ConnectionTLS"}
        traffic: {$ref: "#/components/schemas/ConnectionTraffic"}
    ConnectionTLS:
      type: object
      description: The TLS session of a client. Absent without TLS.
      required: [version, cipher]
      properties:
        version: {type: string, example: TLS 1.3}
        cipher: {type: string}
        subject: {type: string, description: Subject of the verified client certificate.}
    ConnectionTraffic:
      type: object
      description: Counts for the whole connection since it was opened. Rates are per second, over the last 10 to 20 seconds.
      required: [received, refused, delivered, acknowledged, rejected, errors, bytes_in, bytes_out, received_rate, delivered_rate, bytes_in_rate, bytes_out_rate]
      properties:
        received: {type: integer, format: int64, description: "Messages that the client sent, including refused ones."}
        refused: {type: integer, format: int64, description: "Received messages that the broker did not accept."}
        delivered: {type: integer, format: int64, description: "Messages sent to the client."}
        acknowledged: {type: integer, format: int64, description: "Deliveries that were acknowledged or needed no acknowledgement."}
        rejected: {type: integer, format: int64, description: "Deliveries that the client returned or gave up on."}
        errors: {type: integer, format: int64, description: "Errors reported to the client."}
        bytes_in: {type: integer, format: int64, description: "Bytes read from the client."}
        bytes_out: {type: integer, format: int64, description: "Bytes written to the client."}
        received_rate: {type: number}
        delivered_rate: {type: number}
        bytes_in_rate: {type: number}
        bytes_out_rate: {type: number}
    TraceLine:
      type: object
      description: One line of a connection trace. An empty object is a heartbeat, which is sent every 5 seconds.
      properties:
        event: {$ref: "#/components/schemas/TraceEvent"}
        missed: {type: integer, format: int64, description: Events that were dropped here because the reader is too slow.}
        shard: {type: integer, description: The shard that serves the client. Absent with one shard.}
        notice: {type: string, description: Says that a shard has become unavailable or is traced again.}
        done: {type: boolean, description: The duration has elapsed or the selected connection has ended.}
        error: {$ref: "#/components/schemas/Error"}
    TraceEvent:
      type: object
      description: Something that a client did, or that happened to it.
      required: [kind, at, protocol, remote]
      properties:
        kind:
          type: string
          enum: [login, login_failed, subscribe, unsubscribe, refused, disconnect, publish, deliver, acknowledge, extend, release, reject, commit, rollback, request]
        queue: {type: string}
        topic: {type: string, description: Topic or topic filter.}
        message_id: {type: string}
        sequence: {type: string, description: A number that is the same in a delivery and in its settlement.}
        bytes: {type: integer, description: Size of the body.}
        detail: {type: string}
        reason: {type: string, description: Why the operation failed or the connection ended.}
        at: {type: string, format: date-time}
        connection: {type: integer, format: int64, description: Absent before the login.}
        protocol: {type: string}
        user: {type: string}
        client_id: {type: string}
        remote: {type: string}
    Consumer:
      type: object
      description: A subscription or a waiting receive request.
      required: [queue, unacked]
      properties:
        topic: {type: string, description: Topic filter.}
        queue: {type: string}
        prefetch: {type: integer, description: Maximum number of unacknowledged messages.}
        unacked: {type: integer, description: Number of unacknowledged messages.}
        at_limit: {type: boolean, description: The consumer gets no more messages until it acknowledges some or asks for more.}
        stalled: {type: boolean, description: The consumer gets no more messages until it reads those already sent.}
        acked_at: {type: string, format: date-time, description: When the consumer last acknowledged or rejected a message.}
        selector: {type: string}
    Client:
      type: object
      description: >-
        A client that sends or receives messages. In a peeked message, it holds that message or its group. It is absent there if
        the message was received before a restart or failover.
      properties:
        connection: {type: integer, format: int64, description: ID of the connection. Absent for SQS and this API.}
        protocol: {type: string, example: stomp}
        user: {type: string}
        client_id: {type: string, description: The first 128 characters of the client ID.}
        remote: {type: string, description: The client's address.}
    Explanation:
      type: object
      description: Why the messages of a queue are not moving.
      required: [findings, pollers, producers]
      properties:
        findings: {type: array, items: {$ref: "#/components/schemas/Finding"}, description: "At least one, the most important first."}
        pollers:
          type: array
          items: {$ref: "#/components/schemas/Poller"}
          description: The last client that polled, and up to five polling clients per shard that have messages in flight.
        expires_at: {type: string, format: date-time, description: When a message at the front of the queue expires.}
        traffic: {$ref: "#/components/schemas/RecentTraffic"}
        producers:
          type: array
          items: {$ref: "#/components/schemas/Producer"}
          description: Up to five producers in the period that traffic covers, the largest first.
    RecentTraffic:
      type: object
      description: The recent rates of a queue, in messages per second.
      required: [seconds, published, acknowledged]
      properties:
        seconds: {type: number, description: The period that the rates cover.}
        published: {type: number}
        acknowledged: {type: number}
        drain_seconds: {type: number, description: Estimated time until the backlog is gone. Absent unless it is shrinking.}
    Producer:
      type: object
      description: >-
        A source of a queue's messages. A client whose address has no port stands for several connections of one user and
        host. Without a client or a queue, the source is the broker itself.
      required: [rate]
      properties:
        client: {$ref: "#/components/schemas/Client"}
        queue: {type: string, description: The queue from which messages were dead-lettered or moved.}
        rate: {type: number, description: Messages per second. A lower bound if the queue has more than eight producers.}
    Finding:
      type: object
      description: One reason why messages are not moving.
      required: [code, text]
      properties:
        code:
          type: string
          example: group_blocked
          description: >-
            A stable code. It is ok if nothing is wrong, and in_flight for a finding that names who holds messages. The
            others are deliveries_failing, backlog_growing, backlog_draining, stalled, forward_target_missing,
            paused, shard_unreachable, no_consumer, dead_letters, session_offline, prefetch_limit,
            consumer_not_reading, exclusive_consumer, consumer_priority, in_flight_limit, lookahead_exhausted,
            selector_no_match, group_blocked, group_assigned, group_selector_mismatch, more_groups, backoff, delayed, queue_full and
            producers_blocked. Plugins add their own, such as bridge_blocked and bridge_disconnected. More may be added.
        text: {type: string, description: What the broker has found. The wording may change.}
        advice: {type: string, description: What to do.}
        command: {type: string, description: A command that follows the advice.}
        consumer: {type: boolean, description: 'True if the finding is about a plugin that normally consumes the queue, such as a bridge link.'}
    Poller:
      type: object
      description: A client that receives messages without a subscription, over SQS or this API.
      required: [receiver, in_flight]
      properties:
        receiver: {$ref: "#/components/schemas/Client"}
        in_flight: {type: integer}
        holding_since: {type: string, format: date-time, description: When it received the oldest of those messages.}
        polled_at: {type: string, format: date-time, description: Set only for the client that asked for messages last.}
    ClosedConnections:
      type: object
      description: The result of closing connections.
      required: [closed]
      properties:
        closed: {type: integer, description: Number of closed connections.}
    SessionList:
      type: object
      description: A page of sessions.
      required: [sessions]
      properties:
        sessions: {type: array, items: {$ref: "#/components/schemas/Session"}}
        next: {type: string, description: The after parameter for the next page. Absent on the last page.}
    Session:
      type: object
      description: A persistent session or a durable subscription.
      required: [id, protocol, connected, subscriptions, topics, messages, unacked]
      properties:
        id: {type: string, description: "If the session has an internal queue, the queue has this name."}
        protocol: {type: string, example: mqtt}
        user: {type: string}
        client_id: {type: string}
        connected: {type: boolean}
        expires_at: {type: string, format: date-time}
        subscriptions: {type: integer, description: Number of subscriptions.}
        topics:
          type: array
          items: {type: string}
          maxItems: 20
          description: Topic filters of the first subscriptions.
        messages: {type: integer, format: int64, description: "Stored messages, including unacknowledged ones."}
        unacked: {type: integer, format: int64, description: Number of unacknowledged messages.}
    LoginRequest:
      type: object
      description: Credentials. To log in with a token, send it as the password without a user.
      additionalProperties: false
      properties:
        user: {type: string, nullable: true}
        password: {type: string, format: password, nullable: true}
    OIDCStatus:
      type: object
      description: Whether single sign-on is configured.
      required: [enabled]
      properties:
        enabled: {type: boolean}
    OIDCStartRequest:
      type: object
      description: The start of a single sign-on.
      additionalProperties: false
      required: [redirect_url]
      properties:
        redirect_url: {type: string, description: The URL of the console. It must be in admin.oidc.redirect_urls.}
    OIDCStartResponse:
      type: object
      description: The login page of the provider.
      required: [url]
      properties:
        url: {type: string}
    OIDCFinishRequest:
      type: object
      description: The query parameters that the provider added to the URL of the console.
      additionalProperties: false
      required: [redirect_url, code, state]
      properties:
        redirect_url: {type: string, description: The same URL as at the start of the login.}
        code: {type: string}
        state: {type: string}
        iss: {type: string, nullable: true}
    Identity:
      type: object
      description: The identity of the client.
      required: [user, role]
      properties:
        user: {type: string, description: Empty if authentication is off.}
        role: {type: string, enum: [monitor, operator, admin]}
        csrf_token:
          type: string
          description: The value for the X-CSRF-Token header. Present only in a console session.
    Node:
      type: object
      description: >-
        A node. Each additional property holds the settings that clients need for the plugin with that name.
      additionalProperties: true
      required: [version, listeners, users]
      properties:
        version: {type: string}
        name: {type: string, description: Name in the cluster. Absent on a standalone node.}
        ack: {type: string, description: The cluster.ack setting.}
        shared_storage: {type: boolean, description: Whether the node is the primary on a shared data directory.}
        listeners: {type: object, additionalProperties: {type: string}, description: Addresses by listener name.}
        users: {type: boolean, description: Whether an authentication plugin is configured.}
        warnings: {type: array, items: {type: string}, description: What needs attention on this node.}
    Backup:
      type: object
      description: A snapshot of the store. A standalone broker can use a copy as its data directory.
      required: [name, path, created_at, bytes]
      properties:
        name: {type: string}
        path: {type: string, description: Directory on the machine of the node.}
        created_at: {type: string, format: date-time}
        bytes:
          type: integer
          format: int64
          description: Total file size in bytes, including hard links shared with the store.
        shard: {type: integer, description: The only shard that the backup can be restored into. Absent for shard 0.}
    DiscardEstimate:
      type: object
      description: How many stored messages a request would discard.
      required: [messages, queues]
      properties:
        messages: {type: integer, format: int64}
        queues: {type: array, items: {$ref: "#/components/schemas/Loss"}, description: The 20 queues that lose the most.}
        partial: {type: boolean, description: "Some messages could not be counted, for example on an unreachable shard."}
    ReloadPreview:
      type: object
      description: How many stored messages a reload would discard, and the result that it would have.
      required: [messages, queues, result]
      properties:
        messages: {type: integer, format: int64}
        queues: {type: array, items: {$ref: "#/components/schemas/Loss"}, description: The 20 queues that lose the most.}
        partial: {type: boolean, description: "Some messages could not be counted, for example on an unreachable shard."}
        result: {$ref: "#/components/schemas/Reloaded"}
        effects: {type: array, items: {type: string}, description: "What the reload stops, turns on or locks out."}
    Loss:
      type: object
      description: What one queue would lose.
      required: [queue, setting, messages]
      properties:
        queue: {type: string}
        setting: {type: string, description: The setting that discards the most., example: retention}
        messages: {type: integer, format: int64}
    Reloaded:
      type: object
      required: [changed, queue_changes, need_restart, warnings, errors]
      properties:
        node: {type: string, description: Name of the node that reloaded. Absent on a standalone node.}
        changed: {type: array, items: {type: string}, description: Keys of the settings that have a new value.}
        queue_changes: {type: array, items: {type: string}, description: What happened to queues and bindings.}
        warnings: {type: array, items: {type: string}, description: Declared queues and bindings that were not applied.}
        errors: {type: array, items: {type: string}, description: Why a part of the configuration was not applied.}
        need_restart: {type: array, items: {type: string}, description: Keys of the changed settings that need a restart.}
    BackupRequest:
      type: object
      description: A backup to create.
      additionalProperties: false
      required: [name]
      properties:
        name: {type: string, pattern: "^[A-Za-z0-9_-][A-Za-z0-9._-]*$", maxLength: 128}
    BackupList:
      type: object
      description: The backups of a node.
      required: [backups]
      properties:
        backups: {type: array, items: {$ref: "#/components/schemas/Backup"}}
    ClusterStatus:
      type: object
      description: The cluster as one node sees it.
      required: [node, role, epoch, generation, log, nodes, problems, failures_tolerated]
      properties:
        node: {type: string, description: The reporting node.}
        role: {type: string, description: "Role of the reporting node, such as primary, standby, witness or starting."}
        epoch: {type: integer, format: int64, description: Increases each time a broker becomes the primary.}
        generation: {type: integer, format: int64, description: Increases each time a reseed replaces the log.}
        primary: {type: string, description: Name of the primary. Absent if unknown.}
        log: {$ref: "#/components/schemas/ClusterLog"}
        nodes: {type: array, items: {$ref: "#/components/schemas/ClusterNode"}, description: Sorted by name.}
        shard: {type: integer, description: Shard of the reporting node. The other fields describe only this shard.}
        shards: {type: integer, description: Number of shards whose nodes the reporting node has discovered.}
        problems: {type: array, items: {type: string}, description: Current problems. Empty if the cluster is healthy.}
        warnings: {type: array, items: {type: string}, description: What needs attention although it does not reduce availability.}
        time_offset_ms: {type: integer, format: int64, description: How far the broker time is ahead of the wall clocks. Absent within a second.}
        failures_tolerated:
          type: integer
          description: Additional node failures that the cluster can survive in the worst case.
        features:
          type: array
          items: {type: string}
          description: Additions to the cluster protocol that every node supports. Absent while any node is unreachable.
    ClusterLog:
      type: object
      description: The state of the replication log.
      required: [durability, first, last, bytes, max_bytes]
      properties:
        leader: {type: string, description: The Raft leader of the log.}
        durability:
          type: string
          description: Whether all log servers fsync each write. The value is synced, unsynced or unverified.
        first: {type: integer, format: int64, description: Number of the first record.}
        last: {type: integer, format: int64, description: Number of the last record.}
        bytes: {type: integer, format: int64, description: Size in bytes.}
        max_bytes: {type: integer, format: int64, description: Size limit in bytes.}
        commit_ms: {type: number, description: Shortest recent commit of the primary to a database.}
        replicas: {type: array, items: {$ref: "#/components/schemas/ClusterLogReplica"}}
    ClusterLogReplica:
      type: object
      description: One copy of the replication log.
      required: [name, state]
      properties:
        name: {type: string, description: Name of the node or of the external NATS server.}
        state: {type: string, enum: [current, behind, offline, unknown]}
    ClusterNode:
      type: object
      description: The status of one node.
      required: [node, role, epoch, applied, durable, lag, reachable, log_member, clock_offset_ms]
      properties:
        node: {type: string, description: Name of the node.}
        role: {type: string, description: "Role of the node, such as primary, paused, standby, witness or starting."}
        epoch: {type: integer, format: int64}
        applied: {type: integer, format: int64, description: Number of the last log record applied to the store.}
        durable: {type: integer, format: int64, description: Number of the last applied record that is synced to disk.}
        lag: {type: integer, format: int64, description: How many log records the node is behind the primary.}
        reachable: {type: boolean}
        round_trip_ms: {type: number, description: Shortest recent round trip to the nearest log replica on another machine.}
        fsync_ms: {type: number, description: "Shortest recent fsync, or the age of one that has not returned."}
        packet_loss: {type: number, description: "Share of lost probes, from 0 to 1."}
        lag_ms: {type: integer, format: int64, description: How far the store is behind that of the primary.}
        slow: {type: array, items: {type: string, enum: [disk, network, lag]}, description: The slow parts of the node.}
        clock_offset_ms: {type: integer, format: int64, description: How far the wall clock of the node is ahead of that of most nodes.}
        log_member: {type: boolean, description: Whether the node stores the log. Writes need a majority of such nodes.}
        version: {type: string}
        addresses: {type: object, additionalProperties: {type: string}, description: Addresses by listener name.}
        clients: {type: object, additionalProperties: {type: integer}, description: Number of connections by protocol.}
        relay: {type: string, enum: [ok, failing], description: Whether a standby reaches the primary.}
        store: {type: string, enum: [ok, damaged, diverged, closed]}
        warning: {type: string, description: The most severe problem of the node.}
        digests:
          type: object
          additionalProperties: {type: string}
          description: Hashes of the settings that are not replicated, by name, for comparing nodes.
        secrets:
          type: array
          items: {type: string}
          description: Fingerprints of the accepted cluster secrets. The node uses the first one.
    Clock:
      type: object
      description: The broker time and the wall clock.
      required: [time, wall, agreed]
      properties:
        time: {type: string, format: date-time, description: "The broker time, which supplies all stored times."}
        wall: {type: string, format: date-time, description: The wall clock. It equals the broker time if they differ by at most a second.}
        agreed: {type: boolean, description: Whether most nodes have that wall-clock time.}
        grace_until: {type: string, format: date-time, description: End of the grace period after a restore or a gap in time.}
    ClusterVerify:
      type: object
      description: The result of comparing the stores of the brokers.
      required: [sequence, equal, nodes]
      properties:
        sequence: {type: integer, format: int64, description: Log position of the comparison.}
        equal: {type: boolean}
        nodes: {type: array, items: {$ref: "#/components/schemas/ClusterDigest"}}
    ClusterDigest:
      type: object
      description: The hash of one store.
      required: [node, sequence]
      properties:
        node: {type: string}
        sequence: {type: integer, format: int64, description: Log position of the hash.}
        sha256: {type: string, description: The hash in hexadecimal.}
        error: {type: string, description: Why the hash could not be computed.}
    HandoverRequest:
      type: object
      description: The target of a handover.
      additionalProperties: false
      properties:
        to:
          type: string
          nullable: true
          description: Name of the new primary. If omitted, any standby may be chosen.
    ShardList:
      type: object
      description: The view that one shard has of all shards.
      required: [shard, shards, problems]
      properties:
        shard: {type: integer, description: The reporting shard.}
        shards: {type: array, items: {$ref: "#/components/schemas/Shard"}, description: Sorted by number.}
        problems: {type: array, items: {type: string}, description: Empty if all shards are healthy.}
        warnings: {type: array, items: {type: string}, description: What needs attention although it does not reduce availability.}
    Shard:
      type: object
      description: The status of one shard.
      required: [shard, state, reachable]
      properties:
        shard: {type: integer}
        state:
          type: string
          enum: [starting, joined, active, draining, retired]
          description: A starting shard has not connected to shard 0 yet. A joined shard has, and can be added.
        primary: {type: string, description: Name of the primary. Absent if it is unknown or the shard has stopped responding.}
        admin: {type: string, description: Address of the admin listener of the primary.}
        reachable: {type: boolean, description: Whether the shard has responded to the reporting shard.}
        suspended: {type: boolean, description: The shard has returned empty or older. It is not used until its data returns or the loss is confirmed.}
        failures_tolerated: {type: integer, description: Additional node failures that the shard can survive. Absent if unknown.}
        problems: {type: array, items: {type: string}, description: The problems in the list of shards that concern this shard.}
        partitions: {type: integer, description: Queues that have a partition on the shard. Absent if it is unreachable or suspended.}
        messages: {type: integer, format: int64, description: Messages in those partitions. Absent if the shard is unreachable or suspended.}
        largest:
          type: array
          items: {$ref: "#/components/schemas/ShardBacklog"}
          description: Up to five queues with the most messages on the shard.
    ShardConfirmation:
      type: object
      description: What it means to confirm that a shard has lost data.
      required: [effects]
      properties:
        effects: {type: array, items: {type: string}, description: Empty if the shard is not suspended.}
        preview: {type: string, description: Identifies the effects. Pass it to resumeShard.}
    ShardBacklog:
      type: object
      description: The message counts of one queue on one shard.
      required: [queue, messages, ready, in_flight, delayed]
      properties:
        queue: {type: string}
        messages: {type: integer, format: int64}
        ready: {type: integer, format: int64}
        blocked: {type: integer, format: int64}
        in_flight: {type: integer, format: int64}
        delayed: {type: integer, format: int64}
        dead_letters: {type: boolean, description: The queue is a dead-letter queue.}
    AddShardRequest:
      type: object
      description: The shard to add.
      additionalProperties: false
      required: [shard]
      properties:
        shard: {type: integer, minimum: 0, maximum: 65535, description: The cluster.shard setting of its nodes.}
    RemoveRequest:
      type: object
      description: The broker to remove.
      additionalProperties: false
      required: [node]
      properties:
        node: {type: string, description: Name of the broker.}
    ReplaceRequest:
      type: object
      description: The log member to replace.
      additionalProperties: false
      required: [node]
      properties:
        node: {type: string, description: Name of the log member.}
        confirm: {type: string, description: "The same name, to accept the possible loss."}
    ReseedRequest:
      type: object
      description: The confirmation of a reseed.
      additionalProperties: false
      required: [confirm]
      properties:
        confirm: {type: string, minLength: 1, description: Name of the node that receives the request.}
    Source:
      type: object
      description: Where a definition comes from. Without a file, it is the API. Requests cannot set it.
      properties:
        file: {type: string}
        node: {type: string, description: "The node whose file seeded the cluster."}
        user: {type: string, description: "Who made the request."}
        version: {type: string, description: "Changes with every edit of a permission, quota or policy."}
    Applied:
      type: object
      description: The result of a change of definitions.
      required: [pending_shards, pending_nodes, warnings]
      properties:
        pending_shards: {type: array, items: {type: integer}, description: "Shards that have not applied the change yet. They do so once they are reachable."}
        pending_nodes: {type: array, items: {type: string}, description: "Nodes that have not applied it yet."}
        warnings: {type: array, items: {type: string}}
        password: {type: string, description: "The generated password. No later response contains it."}
        secret: {type: string, description: "The generated secret. No later response contains it."}
        discards: {$ref: "#/components/schemas/DiscardEstimate"}
        effects: {type: array, items: {type: string}, description: "What the change stops, turns on or locks out."}
    User:
      type: object
      description: A name that has a password or a role, or is disabled.
      required: [name]
      properties:
        name: {type: string}
        has_password: {type: boolean}
        role: {type: string, enum: [monitor, operator, admin, none]}
        disabled: {type: boolean}
        source: {$ref: "#/components/schemas/Source"}
        disabled_as: {type: string, readOnly: true, description: "For a name such as jwt:ann, the disabled user that blocks it."}
        role_source: {$ref: "#/components/schemas/Source"}
    UserList:
      type: object
      description: A page of users.
      required: [users]
      properties:
        users: {type: array, items: {$ref: "#/components/schemas/User"}}
        next: {type: string, description: "The cursor of the next page, if there is one."}
    NewUser:
      type: object
      description: A user to add.
      required: [name]
      properties:
        name: {type: string, example: lamp-7}
        password: {type: string, description: "Generated if omitted."}
        role: {type: string, enum: [monitor, operator, admin, none]}
        rules: {type: array, items: {type: string}, description: "Lines of an ACL file."}
    UserUpdate:
      type: object
      description: Changes to a user. Omitted fields keep their values.
      properties:
        password: {type: string}
        generate_password: {type: boolean}
        role: {type: string, enum: [monitor, operator, admin, none]}
    AccessKey:
      type: object
      description: An access key for SQS and SNS.
      required: [id, user, disabled]
      properties:
        id: {type: string}
        user: {type: string}
        disabled: {type: boolean, description: "The user is disabled."}
        source: {$ref: "#/components/schemas/Source"}
    AccessKeyList:
      type: object
      description: A page of access keys.
      required: [access_keys]
      properties:
        access_keys: {type: array, items: {$ref: "#/components/schemas/AccessKey"}}
        next: {type: string, description: "The cursor of the next page, if there is one."}
    NewAccessKey:
      type: object
      description: An access key to add.
      required: [id]
      properties:
        id: {type: string, example: orders-api}
        user: {type: string, description: "The user to whom the key belongs. Defaults to that of the replaced key, or else to the ID."}
        secret: {type: string, description: "Generated if omitted."}
        replace: {type: boolean, description: "Change the secret if the key exists."}
    Permission:
      type: object
      description: One section of the ACL.
      properties:
        name: {type: string}
        rules: {type: array, items: {type: string}, description: "Lines of an ACL file."}
        members: {type: array, items: {type: string}, description: "The users in a group."}
        source: {$ref: "#/components/schemas/Source"}
    PermissionList:
      type: object
      description: A page of permissions.
      required: [permissions]
      properties:
        permissions: {type: array, items: {$ref: "#/components/schemas/Permission"}}
        next: {type: string, description: "The cursor of the next page, if there is one."}
    AccessTest:
      type: object
      description: An operation of a client.
      required: [permission]
      properties:
        user: {type: string, description: "Omit it for an anonymous client."}
        client_id: {type: string}
        groups: {type: array, items: {type: string}, description: "Groups that an authenticator assigns."}
        permission: {type: string, enum: [read, write, manage, bridge]}
        resource: {type: string, enum: [topic, queue]}
        name: {type: string, description: "The queue, topic or topic filter."}
    AccessDecision:
      type: object
      description: Whether an operation is allowed.
      required: [allowed, deciding]
      properties:
        allowed: {type: boolean}
        filtered: {type: boolean, description: "Only some of the topics are delivered."}
        reason: {type: string, description: "Present if no rule decides."}
        deciding: {type: array, items: {$ref: "#/components/schemas/Permission"}, description: "Each has one deciding rule."}
    Quota:
      type: object
      description: A user's limits. An omitted limit is inherited, and 0 means unlimited.
      properties:
        name: {type: string}
        connections: {type: integer, format: int64, minimum: 0, nullable: true}
        queues: {type: integer, format: int64, minimum: 0, nullable: true}
        subscriptions: {type: integer, format: int64, minimum: 0, nullable: true}
        retained_size: {nullable: true, oneOf: [{type: string}, {type: integer}], description: "Bytes, or a size such as 256MiB."}
        publish_rate: {type: integer, format: int64, minimum: 0, nullable: true}
        fanout: {type: integer, format: int64, minimum: 0, nullable: true}
        source: {$ref: "#/components/schemas/Source"}
    QuotaList:
      type: object
      description: A page of quotas.
      required: [quotas]
      properties:
        quotas: {type: array, items: {$ref: "#/components/schemas/Quota"}}
        next: {type: string, description: "The cursor of the next page, if there is one."}
    Policy:
      type: object
      description: A destination policy. The settings object has only the settings that the policy sets.
      required: [match, settings]
      properties:
        name: {type: string}
        match: {type: string, description: "Pattern for destination names."}
        apply_to: {type: array, items: {type: string}, description: "Kinds of destinations. Empty if the policy applies to every kind."}
        order: {type: integer, description: "A lower number takes precedence."}
        settings: {$ref: "#/components/schemas/QueueSettings"}
        source: {$ref: "#/components/schemas/Source"}
    PolicyList:
      type: object
      description: A page of policies.
      required: [policies]
      properties:
        policies: {type: array, items: {$ref: "#/components/schemas/Policy"}}
        next: {type: string, description: "The cursor of the next page, if there is one."}
    DefinitionsFile:
      type: object
      description: Everything but messages and secrets.
      required: [version]
      properties:
        version: {type: integer, enum: [1]}
        queues: {type: array, items: {$ref: "#/components/schemas/QueueDefinition"}}
        bindings: {type: array, items: {$ref: "#/components/schemas/BindingDefinition"}}
        users: {type: array, items: {$ref: "#/components/schemas/User"}}
        access_keys: {type: array, items: {type: string}, description: "Their IDs."}
        key_users: {type: object, additionalProperties: {type: string}, description: "The users of the access keys, by ID. The default is the ID."}
        permissions: {type: array, items: {$ref: "#/components/schemas/Permission"}}
        quotas: {type: array, items: {$ref: "#/components/schemas/Quota"}}
        policies: {type: array, items: {$ref: "#/components/schemas/Policy"}}
        plugins: {type: object, additionalProperties: {type: array, items: {type: object}}, description: "The objects of each plugin, such as the topics of sns."}
    QueueDefinition:
      type: object
      description: A queue. The fields other than name, settings and rule_users apply only if the import creates the queue.
      required: [name]
      properties:
        name: {type: string}
        settings: {$ref: "#/components/schemas/QueueSettings"}
        defaults: {$ref: "#/components/schemas/QueueSettings"}
        rule_users: {type: array, items: {$ref: "#/components/schemas/RuleUser"}}
        creator: {type: string, description: "The user toward whose quotas and shares the queue counts."}
        kind_policy: {type: string, description: "The pattern of the policy that chose fifo or priority."}
        auto_created: {type: boolean}
        for_dead_letters: {type: boolean}
        discard_idle: {type: boolean, description: "idle_expiry applies even if the queue has messages."}
    BindingDefinition:
      type: object
      description: A binding of a queue to topics.
      required: [filter, queue]
      properties:
        filter: {type: string}
        queue: {type: string}
        selector: {type: string}
        origin: {type: string, description: "The protocol of the client that created the binding, if a client did."}
        users: {type: array, items: {$ref: "#/components/schemas/StoredUser"}, description: "The clients whose permissions limit the binding."}
    RuleUser:
      type: object
      description: The user whose permissions limit forwarding or dead-lettering to a queue, or to the topics of a filter.
      required: [user]
      properties:
        queue: {type: string}
        filter: {type: string}
        user: {$ref: "#/components/schemas/StoredUser"}
    StoredUser:
      type: object
      description: A client for which the broker acts.
      properties:
        name: {type: string}
        client_id: {type: string}
        groups: {type: array, items: {type: string}}
        listed: {type: boolean, description: "The client has no permissions unless this user has a password or an access key."}
        from_key: {type: boolean, deprecated: true, description: "Ignored. Older exports have it."}
    ApplyRequest:
      type: object
      description: All definitions of a configuration.
      required: [files]
      properties:
        files: {type: array, items: {$ref: "#/components/schemas/AppliedFile"}}
        force: {type: boolean, description: "Also replace the entries that the API has changed or removed."}
    AppliedFile:
      type: object
      description: The definitions of one kind in one file.
      required: [kind, path, entries]
      properties:
        kind: {type: string, enum: [user, access_key, permission, role, quota, policy, policy_order]}
        path: {type: string}
        entries: {type: object, additionalProperties: {type: object, additionalProperties: true}, description: "The values in their stored form, by name."}
    ApplyResult:
      type: object
      description: The result of applying files.
      required: [pending_shards, pending_nodes, warnings, changes, conflicts]
      properties:
        pending_shards: {type: array, items: {type: integer}, description: "Shards that have not applied the change yet. They do so once they are reachable."}
        pending_nodes: {type: array, items: {type: string}, description: "Nodes that have not applied it yet."}
        warnings: {type: array, items: {type: string}}
        discards: {$ref: "#/components/schemas/DiscardEstimate"}
        effects: {type: array, items: {type: string}, description: "What the change stops, turns on or locks out."}
        changes: {type: array, items: {type: string}}
        conflicts: {type: array, items: {type: string}, description: "The entries that the API has changed or removed. They stay as they are unless the request is forced."}
    Imported:
      type: object
      description: The result of an import.
      required: [pending_shards, pending_nodes, warnings, changes]
      properties:
        pending_shards: {type: array, items: {type: integer}, description: "Shards that have not applied the change yet. They do so once they are reachable."}
        pending_nodes: {type: array, items: {type: string}, description: "Nodes that have not applied it yet."}
        warnings: {type: array, items: {type: string}}
        discards: {$ref: "#/components/schemas/DiscardEstimate"}
        effects: {type: array, items: {type: string}, description: "What the change stops, turns on or locks out."}
        changes: {type: array, items: {type: string}}
        new_users: {type: array, items: {type: string}, description: "The users that get a generated password. A dry run lists them too."}
        new_access_keys: {type: array, items: {type: string}, description: "The access keys that get a generated secret."}
        passwords: {type: object, additionalProperties: {type: string}, description: "The generated passwords of new users. No later response contains them."}
        secrets: {type: object, additionalProperties: {type: string}, description: "The generated secrets of new access keys."}
    EstimateRequest:
      type: object
      description: Settings whose effect is estimated.
      required: [policies]
      properties:
        policies: {type: array, items: {$ref: "#/components/schemas/Policy"}, description: "All policies, in order of precedence."}
        queues: {type: array, items: {$ref: "#/components/schemas/QueueDefinition"}, description: "Changed settings of existing queues."}
    Resources:
      type: object
      description: The resources that the primary uses. The disk is absent if the node stores nothing on disk.
      required: [memory, connections]
      properties:
        disk: {$ref: "#/components/schemas/DiskUsage"}
        memory: {$ref: "#/components/schemas/MemoryUsage"}
        connections: {$ref: "#/components/schemas/ConnectionUsage"}
    DiskUsage:
      type: object
      description: The store and the disk that holds it. All sizes are in bytes.
      required: [store_bytes, free_bytes, total_bytes, limit_bytes, full]
      properties:
        store_bytes: {type: integer, format: int64}
        free_bytes: {type: integer, format: int64}
        total_bytes: {type: integer, format: int64}
        limit_bytes: {type: integer, format: int64, description: "The storage.max_size setting, or 0 for unlimited."}
        full: {type: boolean, description: Producers are refused because the disk or the store is full.}
    MemoryUsage:
      type: object
      description: The memory of the broker process. All sizes are in bytes.
      required: [resident_bytes, limit_bytes, connection_bytes, connection_limit_bytes, alarm]
      properties:
        resident_bytes: {type: integer, format: int64}
        limit_bytes: {type: integer, format: int64}
        connection_bytes: {type: integer, format: int64, description: Estimated memory that client connections hold.}
        connection_limit_bytes:
          type: integer
          format: int64
          description: Memory that all connections together may hold.
        alarm: {type: boolean, description: Producers are refused because memory is low.}
    ConnectionUsage:
      type: object
      description: The number of open client connections.
      required: [total, by_protocol]
      properties:
        total: {type: integer}
        by_protocol:
          type: object
          additionalProperties: {type: integer}
          description: Protocols without connections are omitted.
    NodeHistory:
      type: object
      description: The samples of the last hour.
      required: [interval_seconds, samples]
      properties:
        interval_seconds: {type: integer, example: 10, description: Seconds between samples.}
        shard: {type: integer, description: "If the cluster has several shards, the only shard that the samples cover."}
        samples:
          type: array
          items: {$ref: "#/components/schemas/NodeSample"}
          description: The oldest sample comes first.
    NodeSample:
      type: object
      description: One sample of the history of a node.
      required: [time, messages, published, delivered, acknowledged, connections, memory_bytes, disk_bytes]
      properties:
        time: {type: string, format: date-time}
        messages: {type: integer, format: int64, description: Stored messages.}
        published: {type: number, format: double, description: Messages per second since the previous sample.}
        delivered: {type: number, format: double, description: Messages per second since the previous sample.}
        acknowledged: {type: number, format: double, description: Messages per second since the previous sample.}
        connections: {type: integer, description: Open client connections.}
        memory_bytes: {type: integer, format: int64, description: Resident memory of the process in bytes.}
        disk_bytes:
          type: integer
          format: int64
          description: Size of the store in bytes, or 0 if the node stores nothing on disk.
    QueueHistory:
      type: object
      description: The samples of the last hour.
      required: [interval_seconds, samples]
      properties:
        interval_seconds: {type: integer, example: 10, description: Seconds between samples.}
        shard: {type: integer, description: "If the cluster has several shards, the only shard that the samples cover."}
        samples:
          type: array
          items: {$ref: "#/components/schemas/QueueSample"}
          description: The oldest sample comes first.
    QueueSample:
      type: object
      description: One sample of the history of a queue.
      required: [time, messages, published, delivered, acknowledged, consumers, oldest_seconds]
      properties:
        time: {type: string, format: date-time}
        messages: {type: integer, format: int64, description: Stored messages.}
        published: {type: number, format: double, description: Messages per second since the previous sample.}
        delivered: {type: number, format: double, description: Messages per second since the previous sample.}
        acknowledged: {type: number, format: double, description: Messages per second since the previous sample.}
        consumers: {type: integer, description: Number of subscriptions and waiting long polls.}
        oldest_seconds:
          type: number
          format: double
          description: Age of the oldest message in seconds, or 0 if the queue is empty.
