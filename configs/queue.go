package configs

import (
	"reflect"
	"strings"
	"time"
)

// Queue declares a queue to create or update at startup and on reload.
//
// A nil or empty field leaves that setting to a policy, its default or a command. A value that an earlier configuration
// declared is undone.
//
// The REST API and the CLI derive their queue settings from these fields.
type Queue struct {
	Name string `yaml:"-"`

	FIFO              *bool          `yaml:"fifo" doc:"Deliver in order, with deduplication. Must match the name: a queue is FIFO if and only if its name ends in .fifo."`
	Priority          *bool          `yaml:"priority" doc:"Deliver messages by priority, 0 to 9."`
	VisibilityTimeout *time.Duration `yaml:"visibility_timeout" min:"0s" max:"12h" doc:"How long a received message is hidden from other consumers (default 30s)."`
	Delay             *time.Duration `yaml:"delay" min:"0s" max:"365d" doc:"Delivery delay for new messages (default 0s)."`
	ReceiveWait       *time.Duration `yaml:"receive_wait" min:"0s" max:"1h" doc:"Long-poll wait time of a receive (default 0s)."`
	Retention         *time.Duration `yaml:"retention" min:"1ms" zero:"unlimited" doc:"How long a message is kept once it is due. The default is unlimited, or 4d if SQS creates the queue and sqs.validation is not elasticmq."`
	History           *time.Duration `yaml:"history" min:"0s" max:"3650d" doc:"How long to keep finished messages for search and replay (default 0s, which keeps none). All histories together use at most a third of the free space."`
	DeliveryRate      *string        `yaml:"delivery_rate" unit:"rate" zero:"unlimited" doc:"Maximum rate of deliveries to all consumers together, such as 50/s, 0.5/s, 10/min or 100/h (default unlimited)."`
	IdleExpiry        *time.Duration `yaml:"idle_expiry" min:"1ms" max:"3650d" zero:"unlimited" doc:"Delete the queue when it is empty and has been unused for this long (default unlimited). A durable subscription is deleted with its messages when it has been offline for this long."`
	Prefetch          *int           `yaml:"prefetch" min:"0" max:"120000" doc:"Maximum number of unacknowledged messages per subscriber (default: the protocol's limit). Setting it to 0 makes JMS consumers fetch each message, and means 1 for other subscribers. A STOMP or OpenWire subscriber can choose another value."`
	RetentionFrom     string         `yaml:"retention_from" oneof:"send|arrival" doc:"For a dead-letter queue: whether retention counts from the original send, or the end of its delay (the default if SQS creates the queue), or from the arrival in this queue (the default otherwise). FIFO queues always count from the arrival."`
	MaxMessageSize    *int64         `yaml:"max_message_size" min:"1" unit:"bytes" zero:"unlimited" doc:"Maximum message size (default unlimited). The limit of the sender's protocol, such as 1MiB for SQS, always applies."`
	MaxMessages       *int64         `yaml:"max_messages" min:"1" max:"4611686018427387904" zero:"unlimited" doc:"Maximum number of messages (default unlimited)."`
	MaxSize           *int64         `yaml:"max_size" min:"1" max:"4194304TiB" unit:"bytes" zero:"unlimited" doc:"Maximum total size of all messages (default unlimited)."`
	Overflow          string         `yaml:"overflow" oneof:"reject|drop-oldest|close" doc:"Policy when max_messages or max_size is reached. The default is reject for a queue, close for a non-durable subscription or temporary queue whose receiver acknowledges, and drop-oldest for any other non-durable subscription. A limit on a durable subscription or persistent MQTT session must state it, and a general policy without it does not limit them. The value close disconnects the subscriber, and is only for non-durable subscriptions and temporary queues. With drop-oldest, in-flight messages are never dropped and do not count toward max_messages."`
	ContentDedup      *bool          `yaml:"content_dedup" doc:"FIFO only: if a message that is sent with SQS or the REST API has no deduplication ID, use a hash of its body as the ID (default false). If this is not set, a queue that was created on first use treats such messages as unique, and other queues refuse them."`
	DedupScope        string         `yaml:"dedup_scope" oneof:"queue|group" doc:"FIFO only: whether duplicates are detected across the whole queue (the default) or within each message group."`
	DeliveryRecords   string         `yaml:"delivery_records" oneof:"async|sync" doc:"With 'sync', a receive waits until the broker has recorded the delivery on disk. With 'async' (the default), it does not wait. FIFO queues always wait."`
	CopyTo            []string       `yaml:"copy_to" doc:"Up to 16 queues that receive a copy of each message sent to this queue."`
	ForwardTo         string         `yaml:"forward_to" doc:"A queue that receives the messages instead of this queue."`
	PublishTopic      string         `yaml:"publish_topic" doc:"Topic to publish messages to instead of storing them. A {name} placeholder is replaced by the message attribute with that name; the send fails if the attribute is missing."`
	Shards            *ShardSet      `yaml:"shards" doc:"Shards that take the queue's new messages: all, or a list of shard numbers (default: shard 0). A FIFO queue keeps the shards that it was created on."`
	DeadLetter        DeadLetter     `yaml:"dead_letter"`
	Redelivery        Redelivery     `yaml:"redelivery"`

	Tags          map[string]string `yaml:"tags" doc:"Up to 50 tags."`
	SQSAttributes map[string]string `yaml:"sqs_attributes" doc:"SQS-specific attributes, as in SetQueueAttributes: Policy, RedriveAllowPolicy, KmsMasterKeyId, KmsDataKeyReusePeriodSeconds, SqsManagedSseEnabled, FifoThroughputLimit."`
}

// DeadLetter configures a queue's dead-letter queue.
type DeadLetter struct {
	Queue       string `yaml:"queue" doc:"Name of the dead-letter queue, which is created on demand. {queue} stands for the name of this queue, as in DLQ.{queue}."`
	MaxReceives *int   `yaml:"max_receives" min:"1" max:"1000" zero:"unlimited" doc:"Number of failed deliveries before a message is dead-lettered. In SQS, a delivery counts as failed if the consumer does not delete the message. In STOMP, MQTT and JMS, it counts as failed if the consumer rejects the message. In STOMP and JMS, a timeout or a lost connection also counts."`
	Expired     *bool  `yaml:"expired" doc:"Dead-letter expired messages instead of dropping them (default false). Messages are moved about a second after they expire; just after startup, it can take up to a minute."`

	PersistentOnly *bool `yaml:"persistent_only" doc:"Discard non-persistent messages instead of dead-lettering them (default false). These are NON_PERSISTENT JMS messages, STOMP messages with persistent:false and MQTT messages with QoS 0."`
}

// queuePlaceholder stands for the name of the source queue in DeadLetter.Queue.
const queuePlaceholder = "{queue}"

// Redelivery configures the backoff after a failed delivery.
type Redelivery struct {
	Delay      *time.Duration `yaml:"delay" min:"0s" max:"12h" doc:"Delay after the first rejection, such as a STOMP NACK or a JMS client giving up (default 0s)."`
	Multiplier *float64       `yaml:"multiplier" min:"0" max:"1000" doc:"Factor applied to the delay after each further failure. With 0 (the default) or 1, the delay stays constant. Values between 0 and 1 are invalid."`
	MaxDelay   *time.Duration `yaml:"max_delay" min:"0s" max:"12h" zero:"unlimited" doc:"Maximum delay (default unlimited)."`

	AfterTimeout *bool `yaml:"after_timeout" doc:"Also apply the delay after an SQS or REST visibility timeout (default false)."`
}

// fifoSuffix is the name suffix that identifies a FIFO queue.
const fifoSuffix = ".fifo"

// IsFIFO reports whether q is a FIFO queue, that is, whether its name ends in ".fifo".
func (q Queue) IsFIFO() bool { return strings.HasSuffix(q.Name, fifoSuffix) }

// QueueFields lists the settings of a queue, such as "delay", in the order in which [Queue] declares them.
func QueueFields() []Field { return new(describer).fields(reflect.TypeFor[Queue](), "", nil) }
