package durability

import (
	"errors"
	"fmt"
	"path/filepath"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/leasemq/broker/e2e/harness"
	"github.com/leasemq/broker/frontends/stomp/frame"
	"github.com/leasemq/broker/internal/testing/tier"
)

// diskWindow is the number of SEND frames pipelined while filling the disk.
const diskWindow = 50

// stompDisk tracks which STOMP messages a broker has confirmed. The broker runs on a small disk.
type stompDisk struct {
	t       *testing.T
	n       *harness.Node
	padding string
	// stored has an entry for each message whose send the broker confirmed, keyed by message number. The value is true
	// while the message is in the queue, and false once it has been consumed.
	stored map[string]bool
	next   int
}

// TestFullDiskRefusesSTOMPProducersOnly fills a small disk over STOMP and checks the following:
//   - Each SEND or COMMIT is either stored and confirmed, or fails with an ERROR that mentions the disk.
//   - Non-durable subscriptions and backups keep working.
//   - Consumers keep working, even after a restart.
//   - Producers can send again once space is freed.
func TestFullDiskRefusesSTOMPProducersOnly(t *testing.T) {
	tier.Integration(t)
	data := smallDisk(t, diskSize)
	d := &stompDisk{t: t, n: harness.StartNode(t, "--data", data), padding: harness.RandomText(harness.NewRand(t), diskBodyBytes), stored: make(map[string]bool)}
	for d.sendWindow() {
	}
	t.Logf("%d messages of %d bytes fit on %s", len(d.stored), diskBodyBytes, diskSize)
	// Send until five batches in a row are rejected. One rejection does not prove that the disk stays full, because the
	// store can free space by flushing and deleting its write-ahead log.
	for rejected := 0; rejected < 5; rejected++ {
		time.Sleep(200 * time.Millisecond)
		if d.sendWindow() {
			rejected = 0
		}
	}
	d.checkCommitRejected()
	subscriber := harness.DialSTOMP(t, d.n.STOMP)
	subscriber.Must(t, "SUBSCRIBE", "", "id", "1", "destination", "/topic/t")
	harness.DialSTOMP(t, d.n.STOMP).Must(t, "SEND", "live", "destination", "/topic/t")
	if m := subscriber.Next(t); m.Body != "live" {
		t.Errorf("got %.20q, want the topic message", m.Body)
	}
	harness.CLI(t, d.n, "backup", "download", filepath.Join(t.TempDir(), "backup.tar"))
	if code := d.n.Stop(); code != 0 {
		t.Errorf("the broker got SIGTERM while its disk was full and exited with code %d, want 0\n%s", code, d.n.Log)
	}
	d.n = harness.StartNode(t, "--data", data)
	d.drain()
	d.n.RequireAlive()
	err := harness.Eventually(diskReclaimTimeout, func() (bool, error) {
		p := harness.DialSTOMP(t, d.n.STOMP)
		err := p.Do("SEND", "after", "destination", "/queue/q")
		if isDiskFull(err) {
			return false, nil
		}
		return err == nil, err
	})
	if err != nil {
		t.Fatalf("sends are still rejected after the queue was drained: %v\n%s", err, d.n.Log)
	}
	p := harness.DialSTOMP(t, d.n.STOMP)
	p.Subscribe(t, "q", "client")
	if m := p.Next(t); m.Body != "after" {
		t.Errorf("got %.20q, want the message that was sent after space was freed", m.Body)
	}
	d.n.RequireAlive()
}

func isDiskFull(err error) bool {
	var rejected *harness.STOMPError
	return errors.As(err, &rejected) && strings.Contains(rejected.Message, "Disk")
}

// sendWindow sends a burst of messages on a new connection and reports whether the broker accepted all of them. The
// size of the burst is diskWindow.
//
// The broker must respond in order, and must send nothing after an ERROR frame.
func (d *stompDisk) sendWindow() bool {
	d.t.Helper()
	if d.next > maxDiskSends {
		d.t.Fatalf("%d sends of %d bytes were accepted on a disk of size %s, want a disk-full error",
			d.next, diskBodyBytes, diskSize)
	}
	p := harness.DialSTOMP(d.t, d.n.STOMP)
	defer p.Conn.Close()
	wrote := make(chan error, 1)
	first := d.next
	d.next += diskWindow
	go func() {
		for i := range diskWindow {
			number := strconv.Itoa(first + i)
			if err := p.Write(harness.EncodeSTOMP("SEND", d.body(number), "destination", "/queue/q", "receipt", number)); err != nil {
				wrote <- err
				return
			}
		}
		wrote <- nil
	}()
	for i := range diskWindow {
		got, err := p.Read()
		if isDiskFull(err) {
			if want := strconv.Itoa(first + i); got.Headers["receipt-id"] != want {
				d.t.Errorf("the ERROR frame has receipt-id %q, want %s", got.Headers["receipt-id"], want)
			}
			if next, err := p.Read(); err == nil {
				d.t.Errorf("unexpected %s frame after ERROR", next.Command)
			}
			if len(d.stored) == 0 {
				d.t.Fatal("the first send was rejected")
			}
			return false
		}
		if err != nil || got.Command != frame.Receipt || got.Headers["receipt-id"] != strconv.Itoa(first+i) {
			d.t.Fatalf("SEND %d: got %.200v, error %v; want its RECEIPT", first+i, got, err)
		}
		d.stored[strconv.Itoa(first+i)] = true
	}
	if err := <-wrote; err != nil {
		d.t.Fatal(err)
	}
	return true
}

func (d *stompDisk) body(number string) string {
	n, _ := strconv.Atoi(number)
	at := n % (diskBodyBytes / 2)
	return number + " " + d.padding[at:] + d.padding[:at]
}

// checkCommitRejected verifies that COMMIT fails on the full disk.
func (d *stompDisk) checkCommitRejected() {
	p := harness.DialSTOMP(d.t, d.n.STOMP)
	p.Must(d.t, "BEGIN", "", "transaction", "t")
	for _, queue := range []string{"q", "other"} {
		p.Must(d.t, "SEND", d.body("in-transaction"), "destination", "/queue/"+queue, "transaction", "t")
	}
	if err := p.Do("COMMIT", "", "transaction", "t"); !isDiskFull(err) {
		d.t.Errorf("COMMIT on a full disk returned %v, want a disk-full error", err)
	}
}

// drain receives and acknowledges every message, sometimes inside a transaction. It checks the messages against the
// sends that the broker confirmed.
func (d *stompDisk) drain() {
	d.t.Helper()
	p := harness.DialSTOMP(d.t, d.n.STOMP)
	defer p.Conn.Close()
	p.Subscribe(d.t, "q", "client-individual", "prefetch-count", "10")
	for missing := len(d.stored); missing > 0; missing-- {
		m := p.Next(d.t)
		number, _, _ := strings.Cut(m.Body, " ")
		left, known := d.stored[number]
		switch {
		case number == "in-transaction":
			d.t.Error("received a message from a rejected transaction")
		case known && !left:
			d.t.Errorf("message %s was delivered twice", number)
		case !known:
			// The broker stored this message but never confirmed it, because an earlier SEND failed. The loop
			// decrements missing for every message that it receives, but missing should count only confirmed messages.
			// Undo the decrement for this message.
			missing++
		case m.Body != d.body(number):
			d.t.Errorf("message %s has an altered body", number)
		}
		if known {
			d.stored[number] = false
		}
		if missing%10 > 0 {
			p.Must(d.t, "ACK", "", "id", m.Headers["ack"])
			continue
		}
		tx := fmt.Sprint("tx", missing)
		p.Must(d.t, "BEGIN", "", "transaction", tx)
		p.Must(d.t, "ACK", "", "id", m.Headers["ack"], "transaction", tx)
		p.Must(d.t, "COMMIT", "", "transaction", tx)
	}
}
