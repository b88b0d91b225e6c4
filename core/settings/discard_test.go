package settings

import (
	"reflect"
	"slices"
	"testing"
)

// harmlessFields lists the settings that discard no message that a queue holds.
func harmlessFields() []string {
	return []string{
		"Kind", "VisibilityTimeout", "Delay", "Prefetch", "ReceiveWait", "MaxMessageBytes", "InOrder", "Charge",
		"DeliveryRecords", "ContentDedup", "DedupScope", "Attributes", "Tags", "Provenance", "AutoCreated",
		"Forwarding.CopyTo", "Forwarding.ForwardTo", "Forwarding.PublishTopic",
		"Redelivery.InitialDelay", "Redelivery.Multiplier", "Redelivery.MaxDelay", "Redelivery.AfterTimeout",
		"Redelivery.ClientTarget", "DeliveryRate",
	}
}

func TestEverySettingIsClassified(t *testing.T) {
	classified := harmlessFields()
	for _, rule := range DiscardRules() {
		classified = append(classified, rule.Fields...)
	}
	var visit func(prefix string, of reflect.Type)
	visit = func(prefix string, of reflect.Type) {
		for field := range of.Fields() {
			name := prefix + field.Name
			switch i := slices.Index(classified, name); {
			case i >= 0:
				classified = slices.Delete(classified, i, i+1)
			case field.Type.Kind() == reflect.Struct:
				visit(name+".", field.Type)
			default:
				t.Errorf("add %s to DiscardRules if it can discard messages, and otherwise to harmlessFields", name)
			}
		}
	}
	visit("", reflect.TypeFor[QueueConfig]())
	if len(classified) > 0 {
		t.Errorf("%q are listed twice, or are not fields of QueueConfig", classified)
	}
}

func TestCountingRetentionFromTheSendTightensIt(t *testing.T) {
	arrival := QueueConfig{Retention: DefaultRetention, RetentionFrom: RetentionFromArrival}
	send := QueueConfig{Retention: DefaultRetention, RetentionFrom: RetentionFromSend}
	explicit := send
	explicit.Explicit = []string{"retention_from"}
	fifo := send
	fifo.Kind = KindFIFO
	for _, c := range []struct {
		name      string
		old, next QueueConfig
		want      bool
	}{
		{"arrival to send", arrival, send, true},
		{"default to explicit send", send, explicit, true},
		{"explicit to default send", explicit, send, false},
		{"send to arrival", send, arrival, false},
		{"unchanged", explicit, explicit, false},
		{"unlimited retention", arrival, QueueConfig{}, false},
		{"FIFO", arrival, fifo, false},
	} {
		got := slices.ContainsFunc(DiscardRules(), func(r DiscardRule) bool { return r.Tightened(&c.old, &c.next) })
		if got != c.want {
			t.Errorf("%s: tightened = %v, want %v", c.name, got, c.want)
		}
	}
}
