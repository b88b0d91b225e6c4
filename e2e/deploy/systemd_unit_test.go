package deploy

import (
	"regexp"
	"slices"
	"strings"
	"testing"
)

const unitFile = "deploy/systemd/leasemq.service"

// unitValues returns the value of each assignment to key in the systemd unit.
func unitValues(t *testing.T, key string) []string {
	t.Helper()
	return strings.Split(strings.TrimSpace(shellOutput(t, root, `sed -n "s/^$1=//p" "$2"`, key, unitFile)), "\n")
}

func TestSystemdUnitIsHardened(t *testing.T) {
	// The threshold is in tenths, so the command fails if the exposure level is above 2.0 out of 10.
	t.Log(shellOutput(t, root, `systemd-analyze security --offline=true --threshold=20 "$1" | tail -n 1`, unitFile))
}

// tracedWorkload runs a standalone broker, a cluster and a node on a wildcard address. It writes the system calls of
// one broker of each kind to the file "trace".
const tracedWorkload = `
ip link set lo up
ip address add 10.0.0.1/24 dev lo
broker() { "$LEASEMQ_BROKER" "$@"; }
traced() { NOTIFY_SOCKET=@notify exec strace -D -f -qq -A -o trace "$LEASEMQ_BROKER" serve "$@"; }
retry() { until "$@"; do sleep 0.2; done; }
exercise() {
	retry broker queue create orders
	retry broker pub orders hello
	retry broker receive orders --count 1
	retry broker backup create monday
	kill -HUP "$1"
	kill $(jobs -p)
	wait "$1"
	wait
}

traced --data standalone &
exercise $!

join=127.0.0.1:7946,127.0.0.2:7946,127.0.0.3:7946
"$LEASEMQ_BROKER" serve --data n2 --node n2 --listen 127.0.0.2 --join $join &
"$LEASEMQ_BROKER" serve --data n3 --node n3 --listen 127.0.0.3 --join $join --witness &
traced --data n1 --node n1 --join $join &
exercise $!

echo 0123456789abcdef0123456789abcdef >secret
# Without a route to its peers, this node lists the addresses of the machine.
traced --data wildcard --node wildcard --ports-file ports --cluster-secret-file secret \
	--gossip-listen 0.0.0.0:7946 --cluster-listen 0.0.0.0:6222 --join 192.0.2.1:7946,192.0.2.2:7946,192.0.2.3:7946 &
retry test -e ports
kill $!
wait $!
`

func TestSystemdUnitAllowsTheSystemCallsOfTheBroker(t *testing.T) {
	trace := shellOutput(t, t.TempDir(),
		`timeout -s KILL 3m unshare --net --pid --fork --kill-child --mount-proc bash -ec "$1" >&2; cat trace`, tracedWorkload)

	var allowed []string
	for _, filter := range unitValues(t, "SystemCallFilter") {
		names, deny := strings.CutPrefix(filter, "~")
		calls := expandSystemCalls(t, strings.Fields(names))
		if deny {
			allowed = slices.DeleteFunc(allowed, func(call string) bool { return slices.Contains(calls, call) })
		} else {
			allowed = append(allowed, calls...)
		}
	}
	calls := distinctMatches(trace, `(?m)^\d+ +(\w+)\(`)
	families := distinctMatches(trace, ` socket(?:pair)?\((AF_\w+)`)
	t.Logf("the broker used %d system calls %v and the address families %v", len(calls), calls, families)
	expectText(t, strings.Join(slices.Concat(calls, families), " "), "fsync", "accept4", "AF_UNIX", "AF_NETLINK")
	allowed = append(allowed, strings.Fields(unitValues(t, "RestrictAddressFamilies")[0])...)
	for _, name := range slices.Concat(calls, families) {
		if !slices.Contains(allowed, name) {
			t.Errorf("the broker uses %s, which the unit blocks", name)
		}
	}
	if strings.Contains(trace, "PROT_WRITE|PROT_EXEC") {
		t.Error("the broker maps writable and executable memory, which MemoryDenyWriteExecute blocks")
	}
}

// expandSystemCalls replaces each group in names, such as @system-service, with the system calls in that group.
func expandSystemCalls(t *testing.T, names []string) (calls []string) {
	for _, name := range names {
		if !strings.HasPrefix(name, "@") {
			calls = append(calls, name)
			continue
		}
		members := distinctMatches(shellOutput(t, "", `systemd-analyze syscall-filter "$1"`, name), `(?m)^ +([@\w-]+)$`)
		calls = append(calls, expandSystemCalls(t, members)...)
	}
	return calls
}

// distinctMatches returns the different values that the first group of pattern matches in text, sorted.
func distinctMatches(text, pattern string) (values []string) {
	for _, match := range regexp.MustCompile(pattern).FindAllStringSubmatch(text, -1) {
		values = append(values, match[1])
	}
	slices.Sort(values)
	return slices.Compact(values)
}
