package mqttspec

import (
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/leasemq/broker/e2e/harness"

	"golang.org/x/crypto/bcrypt"

	"github.com/leasemq/broker"
)

// specSessions returns the test cases for session state.
func specSessions() []specCase {
	return []specCase{
		{"3.1.2-4 3.1.4-4 3.2.2-2", "3.1.2-6 3.1.4-3 3.2.2-1", (*spec).cleanStart},
		{"3.1.2-5 3.1.2-23 3.1.3-2", "3.1.2-4 3.1.2-5 3.1.3-2 3.2.2-2 4.1.0-1", (*spec).resume},
		{"3.1.2-6 3.2.2-3", "3.1.2-4 3.2.2-3", (*spec).newSession},
		{"3.1.2-23", "", (*spec).expiryOfDisconnect},
		{"4.1.0-1", "4.1.0-2", (*spec).sessionWhileConnected},
		{"4.1.0-2", "", (*spec).sessionExpires},
		{"4.5.0-1", "4.5.0-1", (*spec).addedToEverySession},
		{"", "3.1.2-7", (*spec).retainedOutlivesSession},
	}
}

// specWills returns the test cases for wills.
func specWills() []specCase {
	return []specCase{
		{"3.1.2-7 3.1.2-8", "3.1.2-8", (*spec).will},
		{"3.1.2-8", "", (*spec).willOfDisconnect},
		{"3.1.2-8", "", (*spec).willAfterDelay},
		{"3.1.2-8", "", (*spec).willAtEndOfSession},
		{"3.1.2-8", "3.1.2-8", (*spec).willAtTakeover},
		{"3.1.2-8", "3.1.2-8", (*spec).willAtProtocolError},
		{"3.1.2-10", "3.1.2-10", (*spec).willOnce},
		{"3.1.2-14", "3.1.2-16", (*spec).willIsNotRetained},
		{"3.1.2-15", "3.1.2-17", (*spec).willIsRetained},
		{"", "3.1.2-12", (*spec).noWill},
		{"3.1.3-9", "", (*spec).noWillAfterResume},
		{"3.14.4-3", "3.14.4-3", (*spec).noWillAfterDisconnect},
	}
}

func (s *spec) cleanStart() {
	id := s.id("same")
	c := s.connect(specConnect{id: id, persistent: true})
	c.subscribe(s.topic("x"), 1)
	s.put(mqMessage{topic: s.topic("x"), payload: "before", qos: 1})
	c.message()
	c.disconnect()
	s.put(mqMessage{topic: s.topic("x"), payload: "while", qos: 1})
	c = s.connect(specConnect{id: id})
	if c.present {
		s.Error("Session Present = true, want false")
	}
	s.put(mqMessage{topic: s.topic("x"), payload: "after", qos: 1})
	c.expectSilence()
	c.disconnect()
	if c = s.connect(specConnect{id: id, persistent: true}); c.present {
		s.Error("a non-persistent session survived a disconnect")
	}
	c.expectSilence()
}

func (s *spec) resume() {
	id := s.id("same")
	c := s.connect(specConnect{id: id, persistent: true})
	c.subscribe(s.topic("one"), 1)
	c.subscribe(s.topic("two"), 2)
	c.disconnect()
	s.put(mqMessage{topic: s.topic("one"), payload: "a", qos: 2}, mqMessage{topic: s.topic("two"), payload: "b", qos: 2},
		mqMessage{topic: s.topic("one"), payload: "c", qos: 1})
	other := s.connect(specConnect{id: id + "2", persistent: true})
	if other.present {
		s.Error("a client with a different ID resumed the session")
	}
	c = s.connect(specConnect{id: id, persistent: true})
	if !c.present {
		s.Error("Session Present = false, want true")
	}
	c.expect("a", "b", "c")
	s.put(mqMessage{topic: s.topic("two"), payload: "d", qos: 1})
	c.expect("d")
	other.expectSilence()
}

func (s *spec) newSession() {
	id := s.id("same")
	c := s.connect(specConnect{id: id, persistent: true})
	if c.present {
		s.Error("the first CONNACK for a new client ID has Session Present = true, want false")
	}
	c.drop()
	c = s.connect(specConnect{id: id, persistent: true})
	if !c.present {
		s.Error("Session Present = false, want true")
	}
}

// expiryOfDisconnect checks that DISCONNECT can override the Session Expiry Interval.
func (s *spec) expiryOfDisconnect() {
	id := s.id("same")
	c := s.connect(specConnect{id: id, persistent: true})
	c.send(mqRaw(mqDISCONNECT<<4, "\x00", s.block(mqLong(mqSessionExpiry, 0))))
	c.expectClosed()
	if c = s.connect(specConnect{id: id, persistent: true, expiry: 1}); c.present {
		s.Error("the session survived a DISCONNECT with expiry 0")
	}
	c.send(mqRaw(mqDISCONNECT<<4, "\x00", s.block(mqLong(mqSessionExpiry, 100))))
	c.expectClosed()
	time.Sleep(1500 * time.Millisecond)
	if c = s.connect(specConnect{id: id, persistent: true}); !c.present {
		s.Error("the session expired before the interval set in DISCONNECT")
	}
}

func (s *spec) sessionWhileConnected() {
	c := s.subscriber(s.topic("x"), 1) // non-persistent session
	time.Sleep(300 * time.Millisecond)
	s.put(mqMessage{topic: s.topic("x"), payload: "a", qos: 1})
	c.expect("a")
}

func (s *spec) sessionExpires() {
	id := s.id("same")
	c := s.connect(specConnect{id: id, persistent: true, expiry: 1})
	c.subscribe(s.topic("x"), 1)
	time.Sleep(1300 * time.Millisecond) // the session must not expire while connected
	s.put(mqMessage{topic: s.topic("x"), payload: "a", qos: 1})
	c.expect("a")
	dropped := time.Now()
	c.drop()
	time.Sleep(100 * time.Millisecond)
	c = s.connect(specConnect{id: id, persistent: true, expiry: 1})
	if !c.present && time.Since(dropped) < time.Second {
		s.Error("the session expired early")
	}
	c.drop()
	s.put(mqMessage{topic: s.topic("x"), payload: "b", qos: 1})
	time.Sleep(2300 * time.Millisecond)
	if c = s.connect(specConnect{id: id, persistent: true}); c.present {
		s.Error("the session did not expire")
	}
	c.expectSilence()
}

func (s *spec) addedToEverySession() {
	id := s.id("away")
	away := s.connect(specConnect{id: id, persistent: true})
	away.subscribe(s.topic("+"), 1)
	away.drop()
	var all []*specClient
	for range 5 {
		all = append(all, s.subscriber(s.topic("x"), 1))
	}
	s.put(mqMessage{topic: s.topic("x"), payload: "a", qos: 1})
	all = append(all, s.connect(specConnect{id: id, persistent: true}))
	for _, c := range all {
		c.expect("a")
	}
}

func (s *spec) retainedOutlivesSession() {
	c := s.connect(specConnect{})
	c.publishSync(mqMessage{topic: s.topic("x"), payload: "a", qos: 1, retain: true})
	c.disconnect()
	s.subscriber(s.topic("x"), 0).expect("a")
}

// connectWithWill connects a client that has a will message. If o.will is nil, it uses a QoS 1 will with the payload
// "will".
func (s *spec) connectWithWill(o specConnect) *specClient {
	s.Helper()
	if o.will == nil {
		o.will = &mqMessage{topic: s.topic("will"), payload: "will", qos: 1}
	}
	return s.connect(o)
}

func (s *spec) will() {
	watch := s.subscriber(s.topic("will"), 2)
	for qos := range byte(3) {
		c := s.connectWithWill(specConnect{will: &mqMessage{topic: s.topic("will"), payload: "will", qos: qos}})
		watch.expectSilence()
		c.drop()
		if m := watch.receive(); m.payload != "will" || m.qos != qos || m.retain {
			s.Errorf("the will with QoS %d was delivered as %+v, want payload \"will\", the same QoS and no retain flag", qos, m)
		}
	}
}

func (s *spec) willOfDisconnect() {
	watch := s.subscriber(s.topic("will"), 1)
	c := s.connectWithWill(specConnect{})
	c.send(mqRaw(mqDISCONNECT<<4, "\x04"))
	c.expectClosed()
	watch.expect("will")
}

func (s *spec) willAfterDelay() {
	watch := s.subscriber(s.topic("will"), 1)
	c := s.connectWithWill(specConnect{persistent: true, delay: 1})
	begin := time.Now()
	c.drop()
	watch.expect("will")
	if took := time.Since(begin); took < 900*time.Millisecond || took > harness.TimeLimit(4*time.Second) {
		s.Errorf("the delayed will arrived after %v, want about 1s", took)
	}
}

// willAtEndOfSession checks that the broker publishes a client's will message as soon as the session ends, even if the
// Will Delay Interval has not elapsed.
func (s *spec) willAtEndOfSession() {
	watch := s.subscriber(s.topic("will"), 1)
	s.connectWithWill(specConnect{delay: 100}).drop()
	watch.expect("will")
	s.connectWithWill(specConnect{delay: 100, persistent: true, expiry: 1}).drop()
	watch.expect("will")
	id := s.id("same")
	s.connectWithWill(specConnect{id: id, delay: 100, persistent: true}).drop()
	watch.expectSilence()
	s.connect(specConnect{id: id}) // connecting with Clean Start ends the old session, which triggers its will
	watch.expect("will")
}

func (s *spec) willAtTakeover() {
	watch := s.subscriber(s.topic("will"), 1)
	id := s.id("same")
	s.connectWithWill(specConnect{id: id, persistent: true})
	s.connect(specConnect{id: id, persistent: true})
	watch.expect("will")
}

func (s *spec) willAtProtocolError() {
	watch := s.subscriber(s.topic("will"), 1)
	c := s.connectWithWill(specConnect{})
	c.send("\xc1\x00")
	c.expectClosed(mqMalformed)
	watch.expect("will")
}

func (s *spec) willOnce() {
	watch := s.subscriber(s.topic("will"), 1)
	id := s.id("same")
	s.connectWithWill(specConnect{id: id, persistent: true}).drop()
	watch.expect("will")
	c := s.connect(specConnect{id: id, persistent: true})
	c.drop()
	watch.expectSilence()
	s.connectWithWill(specConnect{id: id, persistent: true}).disconnect()
	c = s.connect(specConnect{id: id, persistent: true})
	c.drop()
	watch.expectSilence()
}

func (s *spec) willIsNotRetained() {
	watch := s.subscriber(s.topic("will"), 1)
	s.connectWithWill(specConnect{}).drop()
	watch.expect("will")
	s.subscriber(s.topic("will"), 1).expectSilence()
}

func (s *spec) willIsRetained() {
	watch := s.subscriber(s.topic("will"), 1)
	s.connectWithWill(specConnect{will: &mqMessage{topic: s.topic("will"), payload: "will", qos: 1, retain: true}}).drop()
	if m := watch.receive(); m.retain {
		s.Errorf("the will was delivered as %+v, want the RETAIN flag cleared", m)
	}
	if m := s.subscriber(s.topic("will"), 1).receive(); m.payload != "will" || !m.retain {
		s.Errorf("the retained will is %+v, want payload \"will\" with RETAIN", m)
	}
}

func (s *spec) noWill() {
	watch := s.subscriber(s.topic("#"), 1)
	s.connect(specConnect{}).drop()
	watch.expectSilence()
}

func (s *spec) noWillAfterResume() {
	watch := s.subscriber(s.topic("will"), 1)
	id := s.id("same")
	s.connectWithWill(specConnect{id: id, persistent: true, delay: 3}).drop()
	s.connect(specConnect{id: id, persistent: true})
	time.Sleep(3500 * time.Millisecond)
	watch.expectSilence()
}

func (s *spec) noWillAfterDisconnect() {
	watch := s.subscriber(s.topic("will"), 1)
	s.connectWithWill(specConnect{}).disconnect()
	if s.v == 5 {
		c := s.connectWithWill(specConnect{persistent: true, delay: 1})
		c.send(mqRaw(mqDISCONNECT<<4, "\x00", s.block()))
		c.expectClosed()
		time.Sleep(1200 * time.Millisecond)
	}
	watch.expectSilence()
}

// specLogins returns the IDs of the specification statements that TestMQTTConformanceAuthentication covers, first for
// MQTT 5 and then for MQTT 3.1.1.
func specLogins() [2]string { return [2]string{"3.1.4-2 3.2.2-6 3.2.2-7", "3.2.2-4 3.2.2-5"} }

// TestMQTTConformanceAuthentication checks that failed authentication is handled as the MQTT specifications require.
func TestMQTTConformanceAuthentication(t *testing.T) {
	if os.Getenv(targetVariable) != "" {
		t.Skip("requires the embedded broker, to configure users")
	}
	hash, err := bcrypt.GenerateFromPassword([]byte("secret"), bcrypt.MinCost)
	if err != nil {
		t.Fatal(err)
	}
	file := filepath.Join(t.TempDir(), "users")
	if err := os.WriteFile(file, []byte("device:"+string(hash)+"\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	server := newSpecServer(t, broker.Set("users_file", file))
	for i, numbers := range specLogins() {
		v := byte(5 - i)
		name := []string{"v5", "v3.1.1"}[i]
		t.Run(name+"/MQTT-"+strings.ReplaceAll(numbers, " ", "+MQTT-"), func(t *testing.T) {
			s := &spec{T: t, v: v, server: server, prefix: name}
			good := specConnect{id: "same", persistent: true, user: "device", pass: "secret"}
			s.connect(good).disconnect()
			for _, bad := range []specConnect{
				{id: "same", persistent: true},
				{id: "same", persistent: true, user: "device", pass: "wrong"},
				{id: "same", persistent: true, user: "nobody", pass: "secret"},
			} {
				c, code := s.tryConnect(bad)
				if allowed := pick(s, []byte{mqBadUser, mqNotAuthorized}, []byte{4, 5}); code != allowed[0] && code != allowed[1] || c.present {
					t.Errorf("CONNACK has reason code %#x and Session Present = %v, want an authentication failure and false", code, c.present)
				}
				c.expectClosed()
			}
			if c := s.connect(good); !c.present {
				t.Error("a failed login ended the existing session")
			}
		})
	}
}
