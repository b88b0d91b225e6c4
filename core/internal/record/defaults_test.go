package record

import (
	"testing"

	"github.com/leasemq/broker/core/settings"
)

func TestOnlyAnUnchosenRetentionIsRemoved(t *testing.T) {
	for name, edit := range map[string]func(*Queue){
		"unchosen":         func(*Queue) {},
		"anonymous client": func(r *Queue) { r.Creator = new("") },
		"explicit":         func(r *Queue) { r.Config.SetExplicit("retention") },
		"new record":       func(r *Queue) { r.KeepDefaults = true },
		"internal":         func(r *Queue) { r.Config.Charge = settings.ChargeNone },
	} {
		r := &Queue{Config: new(settings.DefaultQueueConfig(settings.KindStandard))}
		edit(r)
		r, err := DecodeQueue(EncodeQueue(r))
		if err != nil {
			t.Fatal(err)
		}
		if c := r.Config; (c.Retention == 0 && c.Defaults.Retention == 0) != (name == "unchosen") {
			t.Errorf("%s: got the retention %v", name, c.Retention)
		}
	}
}
