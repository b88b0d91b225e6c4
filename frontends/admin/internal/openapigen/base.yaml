# The hand-written parts of the OpenAPI document. This file is applied to the generated parts as a JSON merge patch.
# An ordinary operation or field needs nothing here.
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
  - {name: schedules, description: Messages that are sent repeatedly.}
  - {name: clients, description: Client connections and persistent sessions.}
  - {name: definitions, description: "Users, access keys, permissions, quotas and policies, which all nodes share."}
  - {name: login, description: Sessions of the web console.}
  - {name: node, description: The node that receives the request.}
  - {name: backups, description: Snapshots of the store of the node that receives the request.}
  - {name: cluster, description: Cluster status and operations. A standalone node responds with no_cluster.}
  - {name: monitoring, description: "Health checks, metrics and recent activity."}

# The responses of the type adminapi.Raw.
paths:
  /api/v1/openapi.json:
    get:
      responses:
        "200": {description: The OpenAPI document., content: {application/json: {schema: {type: object}}}}
  /api/v1/openapi.yaml:
    get:
      responses:
        "200": {description: The OpenAPI document., content: {application/yaml: {schema: {type: object}}}}
  /api/v1/backups/download:
    post:
      responses:
        "200":
          description: A tar archive for `broker restore`. Its last entry holds a SHA-256 hash of the bytes before it.
          content: {application/x-tar: {}}
  /livez: &health
    get:
      responses:
        "200": {$ref: "#/components/responses/Healthy"}
        "403": {$ref: "#/components/responses/Forbidden"}
        "503": {$ref: "#/components/responses/Unhealthy"}
  /readyz: *health
  /primaryz: *health
  /healthz: *health
  /health: *health
  /metrics:
    get:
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
            application/json: {schema: {$ref: "#/components/schemas/ErrorResponse"}}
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

  responses:
    BadRequest:
      description: >-
        The request is invalid. Codes include bad_request, invalid_name, invalid_settings, invalid_argument,
        invalid_topic, invalid_dead_letter_queue, missing_group, missing_dedup_id and no_route.
      content: &error
        application/json: {schema: {$ref: "#/components/schemas/ErrorResponse"}}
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
        no_move_target, no_schedule, no_backup and no_cluster.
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
    RawText:
      description: A string, or an object if the text is not valid UTF-8.
      oneOf:
        - {type: string}
        - {type: object, required: [base64], properties: {base64: {type: string, format: byte}}}
    ErrorResponse:
      example: {error: {code: no_queue, message: "queue does not exist: orders"}}
    ExportedMessage: {additionalProperties: false}
    MessageFilter: {nullable: true}
    Queue:
      properties:
        settings:
          description: The values that were set on the queue itself. Writing them back changes nothing.
          $ref: null
          allOf: [{$ref: "#/components/schemas/QueueSettings"}]
        effective_settings:
          description: The values in effect, including those of policies and the defaults.
          $ref: null
          allOf: [{$ref: "#/components/schemas/QueueSettings"}]
    CreateQueueRequest:
      properties:
        effective_settings: {description: The values whose origin is default become the defaults of the new queue.}
        origins: {description: See effective_settings.}

    # These types belong to the Go API, so their comments are not written for users of the REST API.
    Client:
      description: A client that sends or receives messages. In a peeked message, it holds that message or
        its group. It is absent there if the message was received before a restart or failover.
      properties:
        connection: {description: ID of the connection. Absent for SQS and this API.}
        protocol: {example: stomp}
        client_id: {description: The first 128 characters of the client ID.}
        remote: {description: The client's address.}
    Producer:
      description: A source of a queue's messages. A client whose address has no port stands for several connections
        of one user and host. Without a client or a queue, the source is the broker itself.
      properties:
        queue: {description: The queue from which messages were dead-lettered or moved.}
        rate: {description: Messages per second. A lower bound if the queue has more than eight producers.}
    Loss:
      description: What one queue would lose.
      properties:
        setting: {description: The setting that discards the most., example: retention}
    Finding:
      description: One reason why messages are not moving.
      properties:
        code: {example: group_blocked, description: 'A stable code. It is ok if nothing is wrong, and in_flight
            for a finding that names who holds messages. The others are deliveries_failing, backlog_growing,
            backlog_draining, stalled, forward_target_missing, rule_stopped, paused, shard_unreachable,
            no_consumer, dead_letters, session_offline, prefetch_limit, consumer_not_reading, exclusive_consumer,
            consumer_priority, uneven_prefetch, memory_wait, prefetch_memory, backlog_memory,
            in_flight_limit, lookahead_exhausted, selector_no_match, group_blocked, group_assigned, group_selector_mismatch,
            more_groups, delivery_rate, setting_skipped,
            backoff, delayed, queue_full and producers_blocked. Plugins add their own, such as
            bridge_blocked, bridge_disconnected, trigger_unreachable, trigger_failing and trigger_busy. More may be added.'}
        text: {description: What the broker has found. The wording may change.}
        advice: {description: What to do.}
        command: {description: A command that follows the advice.}
        consumer: {description: 'True if the finding is about a plugin that normally consumes the queue, such
            as a bridge link.'}
    TraceEvent:
      description: Something that a client did, or that happened to it or to a message of a queue.
      properties:
        kind:
          enum: [login, login_failed, subscribe, unsubscribe, refused, disconnect, publish, deliver, acknowledge,
            extend, release, reject, commit, rollback, request,
            enqueued, delivered, acknowledged, returned, dead-lettered, moved, discarded, not-selected, copied, fault]
        topic: {description: Topic or topic filter.}
        sequence: {description: A number that is the same in a delivery and in its settlement.}
        bytes: {description: Size of the body.}
        reason: {description: 'Why the operation failed, the connection ended, or the message was returned or removed.'}
        from: {description: The queue that a dead letter or a moved message comes from.}
        to: {description: The queue that a dead letter or a moved message goes to.}
        count: {description: 'Number of discarded messages, if they are not reported one by one.'}
        connection: {description: Absent before the login.}
    StoredUser:
      description: A client for which the broker acts.
      properties:
        listed: {description: The client has no permissions unless this user has a password or an access key.}
        from_key: {type: boolean, deprecated: true, description: Ignored. Older exports have it.}
