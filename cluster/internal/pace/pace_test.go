package pace

import (
	"math/rand/v2"
	"testing"
	"time"

	"github.com/leasemq/broker/cluster"
)

const ms = time.Millisecond

// machine is the simulated state of one node in one round.
type machine struct {
	delay, fsync time.Duration
	loss         float64
	traffic      int64
}

type world = map[string]machine

// outcome is the result of a simulation, which starts with primary a and log leader w.
type outcome struct {
	primary, leader string
	moves           int
	firstMove       int    // round
	named           string // nodes that were ever reported as slow
}

// simulate runs ten minutes of probes with jitter. A fifth of them also wait for the CPU.
func simulate(seed uint64, state func(round int, o outcome) world) outcome {
	random, names := rand.New(rand.NewPCG(seed, 0)), []string{"a", "b", "w"}
	noisy := func(d time.Duration) time.Duration {
		d = ms + time.Duration(float64(d)*(0.8+0.4*random.Float64()))
		if random.IntN(5) == 0 {
			d += time.Duration(random.Int64N(int64(300 * ms)))
		}
		return d
	}
	judge, o, named := Judge{Limit: 150 * ms}, outcome{primary: "a", leader: "w"}, map[string]bool{}
	var series [3][3]Series // a node's own entry is its disk
	for round := range 600 {
		machines, samples := state(round, o), map[string]Sample{}
		for i, name := range names {
			m := machines[name]
			s := Sample{Traffic: m.traffic, Loss: 1, Primary: name == o.primary, Links: map[string]time.Duration{}}
			copies := 1
			if series[i][(i+1)%3].Lossy() || series[i][(i+2)%3].Lossy() {
				copies = Burst
			}
			for k, peer := range names {
				link := &series[i][k]
				link.Begin(copies)
				if k == i {
					link.Add(0, noisy(m.fsync))
					s.Fsync = link.Min()
					continue
				}
				for range copies {
					if random.Float64() >= m.loss+machines[peer].loss {
						link.Add(0, noisy(m.delay+machines[peer].delay))
					}
				}
				s.Links[peer], s.RoundTrip, s.Loss = link.Min(), Shorter(s.RoundTrip, link.Min()), min(s.Loss, link.Loss())
			}
			samples[name] = s
		}
		verdicts := judge.Step(samples)
		move := func(role *string, threshold cluster.Fitness, candidates ...string) {
			for _, to := range candidates {
				if verdicts[*role].Fitness >= threshold && verdicts[to].Fitness == cluster.Fit {
					if o.moves == 0 {
						o.firstMove = round
					}
					*role = to
					o.moves++
				}
			}
		}
		move(&o.primary, cluster.Slow, "a", "b")
		move(&o.leader, cluster.Congested, "w", "b", "a")
		for name, v := range verdicts {
			named[name] = named[name] || v.SlowDisk || v.SlowNetwork
		}
	}
	for _, name := range names {
		if named[name] {
			o.named += name
		}
	}
	return o
}

func TestRolesLeaveOnlyPersistentlySlowNodes(t *testing.T) {
	const onset = 20
	always := func(w world) func(int, outcome) world { return func(int, outcome) world { return w } }
	far, slowDisk, saturated := machine{delay: 70 * ms}, machine{fsync: 250 * ms}, machine{delay: 80 * ms, loss: 0.05, traffic: 2e6}
	for name, c := range map[string]struct {
		state    func(int, outcome) world
		min, max int // moves
		within   int // rounds until the first move
		primary  string
		named    string
	}{
		"healthy":           {always(nil), 0, 0, 0, "a", ""},
		"distant witness":   {always(world{"w": far}), 1, 1, 12, "a", "w"},
		"witness's disk":    {always(world{"w": slowDisk}), 1, 1, 12, "a", "w"},
		"lossy witness":     {always(world{"w": {loss: 0.2}}), 1, 1, 30, "a", "w"},
		"distant primary":   {always(world{"a": far}), 1, 1, 12, "b", "a"},
		"primary's disk":    {always(world{"a": slowDisk}), 1, 1, 12, "b", "a"},
		"standby's disk":    {always(world{"b": slowDisk}), 0, 0, 0, "a", "b"},
		"all distant":       {always(world{"a": {delay: 30 * ms}, "b": {delay: 30 * ms}, "w": {delay: 30 * ms}}), 0, 0, 0, "a", ""},
		"all disks":         {always(world{"a": slowDisk, "b": slowDisk, "w": slowDisk}), 0, 0, 0, "a", "abw"},
		"saturated primary": {always(world{"a": saturated}), 0, 0, 0, "a", "a"},
		"saturated leader":  {func(_ int, o outcome) world { return world{o.leader: saturated} }, 1, 1, 12, "a", "bw"},
		"disk of whichever node is the primary": {
			func(_ int, o outcome) world { return world{o.primary: slowDisk} }, 1, 8, 12, "", "ab",
		},
		"brief stalls": {func(round int, _ outcome) world {
			if round%120 < 2 {
				return world{"a": slowDisk, "w": far}
			}
			return nil
		}, 0, 0, 0, "a", ""},
	} {
		for seed := range uint64(3) {
			o := simulate(seed, func(round int, o outcome) world {
				if round < onset {
					return nil
				}
				return c.state(round, o)
			})
			if o.moves < c.min || o.moves > c.max || o.firstMove > onset+c.within || c.primary != "" && o.primary != c.primary || o.named != c.named {
				t.Errorf("%s, seed %d: got %+v, want %+v", name, seed, o, c)
			}
		}
	}
}

func TestOneSlowLinkIsAttributedToTheFarEnd(t *testing.T) {
	judge := Judge{Limit: 150 * ms}
	var verdicts map[string]Verdict
	for range persistRounds {
		verdicts = judge.Step(map[string]Sample{
			"a": {RoundTrip: ms, Primary: true, Links: map[string]time.Duration{"b": ms, "w": 70 * ms}}, "b": {RoundTrip: ms}, "w": {RoundTrip: ms},
		})
	}
	if verdicts["w"].Fitness != cluster.Slow || verdicts["a"].Fitness != cluster.Fit {
		t.Errorf("got %+v, want only w to be slow", verdicts)
	}
}

func TestPartitionIsNotLoss(t *testing.T) {
	var s Series
	for _, replies := range []int{Burst, 3, 0, 0, 0, 5, Burst, Burst, Burst, Burst} {
		s.Begin(Burst)
		for range replies {
			s.Add(0, ms)
		}
	}
	if loss := s.Loss(); loss != 0 {
		t.Errorf("Loss = %v, want 0", loss)
	}
}

func TestDiskLoadMovesThePrimaryOnlyOnce(t *testing.T) {
	o := simulate(1, func(_ int, o outcome) world { return world{o.primary: {fsync: 200 * ms, traffic: 1 << 20}} })
	if o.moves != 1 {
		t.Errorf("got %+v, want one move", o)
	}
}
