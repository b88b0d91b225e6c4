package combinations

import (
	"errors"
	"flag"
	"fmt"
	"io"
	"maps"
	"math/bits"
	"net"
	"os"
	"regexp"
	"runtime/debug"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/valyala/fasthttp"

	"github.com/leasemq/broker/internal/testing/tier"
)

var update = flag.Bool("update", false, "regenerate the table of refused combinations in "+page)

const page = "../../docs/reference/combinations.md"

// combinations returns all sets of at most two features, all sets of the features that decide who gets a message, and
// larger sets in which a failing message could be overtaken.
func combinations() (all []features) {
	const routing = priority | groups | selectors | exclusive | consumerPriority
	all = []features{
		deadLetters | exclusive | prefetch1, deadLetters | groups | prefetch1, deadLetters | durable | prefetch1,
		deadLetters | exclusive | transactions, deadLetters | groups | transactions,
		history | otherShard, deliveryRate | otherShard, schedules | otherShard,
	}
	for f := range otherShard {
		unmodeled := f == schedules|sizeLimits // the documentation does not say when a full queue's run is retried
		inScope := bits.OnesCount32(uint32(f)) <= 2 || routing.has(f)
		if inScope && !unmodeled {
			all = append(all, f)
		}
	}
	return all
}

// expressible reports whether the protocols can ask for the features. One side with transactions is enough.
func expressible(f features, sender, receiver *driver) bool {
	for _, cannot := range []map[features]string{sender.cannotSend, receiver.cannotReceive} {
		for set := range cannot {
			if f.has(set) && set != transactions {
				return false
			}
		}
	}
	return !f.has(transactions) || sender.cannotSend[transactions] == "" || receiver.cannotReceive[transactions] == ""
}

// TestCombinations runs each combination with every protocol at least once as the sender and once as the receiver.
func TestCombinations(t *testing.T) {
	tier.Integration(t)
	testCombinations(t, false)
}

// TestEveryProtocolPair runs each combination with every pair of protocols.
func TestEveryProtocolPair(t *testing.T) {
	tier.Slow(t)
	testCombinations(t, true)
}

func testCombinations(t *testing.T, everyPair bool) {
	startServerDate()
	debug.SetGCPercent(400) // the brokers are small and short-lived
	var mu sync.Mutex
	refused, finished := map[features][]*refusal{}, 0
	t.Cleanup(func() {
		if finished == len(combinations()) && !t.Failed() { // -run can select fewer
			checkTable(t, refused)
		}
	})
	for _, f := range combinations() {
		t.Run(strings.ReplaceAll(f.String(), " + ", ","), func(t *testing.T) {
			t.Parallel()
			synctest.Test(t, func(t *testing.T) {
				refusals := runScenarios(t, f, protocolPairs(f, everyPair))
				mu.Lock()
				defer mu.Unlock()
				refused[f] = refusals
				finished++
			})
		})
	}
}

// protocolPairs returns the senders and receivers for a combination.
func protocolPairs(f features, everyPair bool) (pairs [][2]*driver) {
	all := drivers()
	sent, received := map[*driver]bool{}, map[*driver]bool{}
	for i := range len(all) * len(all) {
		// The offset makes different combinations use different pairs.
		sender, receiver := all[i%len(all)], all[(i+i/len(all)+int(f%7))%len(all)]
		if expressible(f, sender, receiver) && (everyPair || !sent[sender] || !received[receiver]) {
			pairs, sent[sender], received[receiver] = append(pairs, [2]*driver{sender, receiver}), true, true
		}
	}
	return pairs
}

// runScenarios runs a combination with the given senders and receivers, and returns the refusals.
func runScenarios(t *testing.T, f features, pairs [][2]*driver) (refusals []*refusal) {
	t.Cleanup(func() { time.Sleep(11 * time.Second) }) // fasthttp's worker pool checks for shutdown every 10 s
	b := startBroker(t, f.sharded())
	for _, pair := range pairs {
		name := pair[0].name + "-to-" + pair[1].name
		s := &scenario{features: f, broker: b, sender: pair[0], receiver: pair[1], to: f.destination(name)}
		err := s.run()
		if r, ok := errors.AsType[*refusal](err); ok && bits.OnesCount32(uint32(f)) > 1 { // a single feature must work
			r.reason = regexp.MustCompile(name+`|[\w:/-]*(ID:|temp/|reply-queue/)[\w/-]+(:1)?`).ReplaceAllString(r.reason, "NAME")
			refusals = append(refusals, r)
		} else if err != nil {
			t.Errorf("%s: %v\n%s", name, err, strings.Join(s.log, "\n"))
		}
	}
	return refusals
}

// checkTable compares the documentation with the refusals.
func checkTable(t *testing.T, refused map[features][]*refusal) {
	table := "| Combination | Refused | Reason |\n| --- | --- | --- |\n"
	for _, f := range slices.Sorted(maps.Keys(refused)) {
		parties := map[string][]string{} // by reason
		for _, r := range refused[f] {
			parties[r.reason] = slices.Compact(slices.Sorted(slices.Values(append(parties[r.reason], r.party))))
		}
		for _, reason := range slices.Sorted(maps.Keys(parties)) {
			name := f.String()
			table += fmt.Sprintf("| %s | %s | `%s` |\n", strings.ToUpper(name[:1])+name[1:], strings.Join(parties[reason], ", "), reason)
		}
	}
	old, err := os.ReadFile(page)
	place := regexp.MustCompile(`\| Combination \| Refused \|.*\n(\|.*\n)*`)
	if err != nil || !place.Match(old) {
		t.Fatalf("cannot find the table in %s: %v", page, err)
	}
	if *update {
		if err := os.WriteFile(page, place.ReplaceAllLiteral(old, []byte(table)), 0o644); err != nil {
			t.Fatal(err)
		}
	} else if string(place.Find(old)) != table {
		t.Errorf("the table in %s is stale. If the broker should refuse these combinations, run this test with -update:\n%s", page, table)
	}
}

// startServerDate starts the fasthttp goroutine that refreshes the Date header. It never ends, so it must not start inside
// synctest.Test.
func startServerDate() {
	near, far := net.Pipe()
	go func() {
		_, _ = near.Write([]byte("GET / HTTP/1.0\r\n\r\n"))
		_, _ = io.Copy(io.Discard, near)
	}()
	_ = fasthttp.ServeConn(far, func(*fasthttp.RequestCtx) {})
	_ = near.Close()
}
