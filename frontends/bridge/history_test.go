package bridge_test

import (
	"bytes"
	"slices"
	"strconv"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/leasemq/broker/core"
)

// rollBack makes the far site return to an earlier retained message without telling its subscribers, as after a crash.
func (p *mqttPair) rollBack(topic, body string) {
	p.settle()
	p.local.stop()
	p.far.retain(topic, body, 0)
	p.start()
}

func TestEarlierValueDoesNotUndoThisSitesChange(t *testing.T) {
	each(t, []string{"own value", "remote's value", "many values", "clear"}, func(t *testing.T, name string) {
		p := newMQTTPair(t, directed("both")...)
		p.start()
		first := p.local
		if name == "remote's value" {
			first = p.far
		}
		first.retain("t/door", "open", 1)
		p.local.holds("seen", 1)
		p.far.holds("seen", 1)
		var later []core.TopicPublish
		if name == "many values" {
			for i := range 2000 {
				later = append(later, mqttPublish("t/door", strconv.Itoa(i), 1, true))
			}
		}
		want := map[string]string{"t/door": "locked"}
		if name == "clear" {
			want = map[string]string{}
		}
		p.local.publish(append(later, mqttPublish("t/door", want["t/door"], 1, true))...)
		p.far.awaitRetained(want)

		p.rollBack("t/door", "open")
		p.far.awaitRetained(want)
		p.local.awaitRetained(want)
		p.local.holds("seen", len(later)+2)
		if status := p.local.links()[1]; !strings.Contains(status.LastError, `"t/door"`) {
			t.Errorf("status = %+v, want a report of the conflict", status)
		}
	})
}

func TestRemotesWriteDuringAnOutageIsAChange(t *testing.T) {
	t.Parallel()
	p := newMQTTPair(t, directed("both")...)
	p.start()
	for _, body := range []string{"open", "locked"} {
		p.local.retain("t/new", body, 1)
		p.local.retain("t/queued", body, 1)
		p.local.retain("t/taken", body, 1)
		p.far.retain("t/sensor", body, 1)
	}
	p.far.holds("seen", 8)
	p.settle()
	p.far.retain("t/taken", "ajar", 1)
	p.local.holds("seen", 9)
	p.settle()
	p.cut()
	p.far.retain("t/new", "ajar", 0)
	p.far.retain("t/queued", "open", 1)
	p.far.retain("t/taken", "open", 0)
	p.far.retain("t/sensor", "open", 0)
	p.heal()
	want := map[string]string{"t/new": "ajar", "t/queued": "open", "t/taken": "open", "t/sensor": "open"}
	p.reconnect(want)
	p.local.awaitRetained(want)
	p.far.awaitRetained(want)
}

func TestUnconfirmedValueDoesNotUndoAClearAfterARestart(t *testing.T) {
	each(t, []int{0, 1}, func(t *testing.T, qos int) {
		p := newMQTTPair(t, directed("both")...)
		var sent atomic.Bool
		direct := p.saved
		p.saved = filtered(t, direct, func(data []byte) bool {
			if sent.Load() {
				<-t.Context().Done() // the confirmation never arrives
			}
			if bytes.Contains(data, []byte("unconfirmed")) {
				sent.Store(true)
			}
			return true
		})
		p.heal()
		p.start()
		want := map[string]string{}
		p.reconnect(want)
		p.local.retain("t/a", "unconfirmed", 1)
		p.far.holds("seen", 2)
		p.local.stop()
		p.local.retain("t/a", "", qos)
		p.saved = direct
		p.heal()
		p.start()
		p.far.awaitRetained(want)
		p.local.awaitRetained(want)
	})
}

func TestOldHistoryOfAClearedTopicIsRemoved(t *testing.T) {
	t.Parallel()
	p := newMQTTPair(t, directed("both")...)
	p.start()
	want := p.local.retainMany(100, 1)
	p.far.awaitRetained(want)
	for i := range 70 {
		topic := "t/" + strconv.Itoa(i)
		p.local.retain(topic, "", 1)
		delete(want, topic)
	}
	p.far.awaitRetained(want)
	p.settle()
	p.local.stop()
	histories := func(visit func(name string, value []byte)) (n int) {
		check(t, p.local.client.Records(t.Context(), "bridge/far/history/", "", func(name string, value []byte) bool {
			visit(name, value)
			n++
			return true
		}))
		return n
	}
	tx := p.local.client.Begin()
	n := histories(func(name string, value []byte) {
		check(t, tx.PutRecord(name, slices.Concat(make([]byte, 8), value[8:]))) // stored in 1970
	})
	_, err := tx.Commit(t.Context())
	if err != nil || n != 100 {
		t.Fatalf("got %d histories, error %v; want 100", n, err)
	}
	p.start()
	p.local.await("30 histories", func() bool { return histories(func(string, []byte) {}) == 30 })
}

func TestRetainedMessageWithManyAttributesStaysRetained(t *testing.T) {
	t.Parallel()
	p := newMQTTPair(t, directed("out")...)
	p.settings.MQTTVersion = "3.1.1"
	p.start()
	want := map[string]string{"t/first": "first"}
	p.local.retain("t/first", "first", 0)
	p.far.awaitRetained(want)
	m := core.Message{Body: []byte("crowded")}
	for i := range core.MaxAttributes - 1 {
		m.Attributes = append(m.Attributes, attribute("a"+strconv.Itoa(i), "v"))
	}
	p.local.publish(core.TopicPublish{Topic: "t/a", Messages: []core.Message{m}, Retain: true})
	want["t/a"] = "crowded"
	p.far.awaitRetained(want)
}
