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
		"Redelivery.ClientTarget",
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
