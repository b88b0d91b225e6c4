package sqs

import (
	"testing"
	"time"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/core/settings"
	"github.com/leasemq/broker/frontends/frontendtest"
)

func TestAutoCreatedFIFOQueueKeepsEqualBodies(t *testing.T) {
	c := dialSigned(t, listen(t, newTestServer(t, frontendtest.NewEngine(t), signedConfig())))
	const (
		entry = `"MessageBody":"x","MessageGroupId":"g"`
		send  = `{"QueueUrl":"q.fifo",` + entry + `}`
		count = `{"QueueUrl":"q.fifo","AttributeNames":["ApproximateNumberOfMessages"]}`
	)
	c.expect(succeeds, "SendMessage", send)
	c.expect(succeeds, "SendMessage", send)
	c.expect(succeeds, "SendMessageBatch", `{"QueueUrl":"q.fifo","Entries":[{"Id":"a",`+entry+`},{"Id":"b",`+entry+`}]}`)
	c.expect(`"4"`, "GetQueueAttributes", count)

	for range 2 {
		c.expect(succeeds, "SendMessage", `{"QueueUrl":"q.fifo","MessageDeduplicationId":"d",`+entry+`}`)
	}
	c.expect(`"5"`, "GetQueueAttributes", count)

	// The application may start after its first message has created the queue.
	c.expect(succeeds, "CreateQueue", `{"QueueName":"q.fifo","Attributes":{"FifoQueue":"true","ContentBasedDeduplication":"true"}}`)
	for range 2 {
		c.expect(succeeds, "SendMessage", send)
	}
	c.expect(`"6"`, "GetQueueAttributes", count)
}

func TestQueuesThatReplaceElasticMQHaveNoDefaultRetention(t *testing.T) {
	config := signedConfig()
	config.Validation = "elasticmq"
	c := dialSigned(t, listen(t, newTestServer(t, frontendtest.NewEngine(t), config)))
	c.expect(succeeds, "CreateQueue", `{"QueueName":"created"}`)
	c.expect(succeeds, "SendMessage", `{"QueueUrl":"implicit","MessageBody":"x"}`)
	c.expect(succeeds, "CreateQueue", `{"QueueName":"chosen","Attributes":{"MessageRetentionPeriod":"345600"}}`)
	for queue, want := range map[string]string{"created": `"0"`, "implicit": `"0"`, "chosen": `"345600"`} {
		c.expect(want, "GetQueueAttributes", `{"QueueUrl":"`+queue+`","AttributeNames":["MessageRetentionPeriod"]}`)
	}
}

func TestStoredQueuesLoseTheDefaultsThatDiscardMessages(t *testing.T) {
	for validation, wantRetention := range map[string]time.Duration{"aws": settings.DefaultRetention, "elasticmq": 0} {
		e := frontendtest.NewEngine(t)
		client := e.Client(core.Principal{Broker: true})
		stored := settings.DefaultQueueConfig(settings.KindFIFO)
		stored.ContentDedup = true
		stored.SaveDefaults()
		stored.AutoCreated = true
		chosen := stored.Clone()
		chosen.SetExplicit("retention", "content_dedup")
		for name, cfg := range map[string]settings.QueueConfig{
			"chosen.fifo": chosen, "imported": settings.DefaultQueueConfig(settings.KindStandard), "stored.fifo": stored,
		} {
			if _, _, err := client.Declare(t.Context(), name, cfg); err != nil {
				t.Fatal(err)
			}
		}
		config := func(name string) *settings.QueueConfig {
			return new(must[core.Queue](t)(client.Queue(t.Context(), name)).Config)
		}

		runSurvey(t, e, Config{Validation: validation, AutoCreate: "messages"})
		eventually(t, "the last queue is updated", func() bool { return config("stored.fifo").GeneratesDedupIDs() })
		for _, name := range []string{"imported", "stored.fifo"} {
			if got := config(name).Retention; got != wantRetention {
				t.Errorf("validation %s: the retention of %s is %v, want %v", validation, name, got, wantRetention)
			}
		}
		if c := config("chosen.fifo"); !c.ContentDedup || c.Retention != settings.DefaultRetention {
			t.Errorf("validation %s: chosen settings have changed: %+v", validation, c)
		}
	}
}
