package jms

import (
	"regexp"
	"slices"
	"strings"
)

const groupFirst = " JMSXGroupFirstForConsumer=true"

// knownDifferences lists the documented differences that random programs can meet. The generator avoids all others.
var knownDifferences = []struct {
	name string // the program in testdata/programs.txt that shows the difference
	// translate, if set, turns ActiveMQ's description of a message or exception into one that is expected from LeaseMQ.
	translate func(p *program, step int, theirs, ours string) string
	// explains, if set, reports whether the difference caused the outcomes of a step to differ. The comparison ends there.
	explains func(p *program, step int) bool
}{
	{name: "delay", translate: replace(" scheduledJobId=new", "")},
	{name: "deleted-temporary", translate: replace("DestinationDoesNotExistException", "InvalidDestinationException")},
	{name: "acknowledged-twice", translate: dropAcknowledgementError},
	{name: "poison-without-expiry", translate: dropZeroExpiration},
	{name: "group-first", translate: dropStaleGroupFirst},
	{name: "returned-order", explains: returnedMessageOvertook},
	{name: "prefetch-after-recover", explains: prefetchDiffersAfter("recover")},
	{name: "prefetch-after-rollback", explains: prefetchDiffersAfter("rollback")},
	{name: "close-after-individual-ack", explains: countedMoreAfter("individual", " prefetch=")},
	{name: "durable-rollback", explains: countedMoreAfter("transacted", " durable=")},
	{name: "partial-replay", explains: countedMoreAfterReplay("rollback", "transacted")},
	{name: "partial-replay", explains: countedMoreAfterReplay("recover", "client")},
	{name: "group-of-one", explains: groupStayedOpen},
	{name: "poison-copies", explains: secondCopyDied},
}

// translate returns ActiveMQ's result for a step, after applying the known differences to each message in it.
func (p *program) translate(step int) string {
	theirs, ours := strings.Split(p.activeMQ[step].result, ", "), strings.Split(p.leaseMQ[step].result, ", ")
	for i := range min(len(theirs), len(ours)) {
		for _, d := range knownDifferences {
			if d.translate != nil {
				theirs[i] = d.translate(p, step, theirs[i], ours[i])
			}
		}
	}
	return strings.Join(theirs, ", ")
}

func replace(from, to string) func(*program, int, string, string) string {
	return func(_ *program, _ int, theirs, _ string) string { return strings.Replace(theirs, from, to, 1) }
}

// dropStaleGroupFirst removes the flag that ActiveMQ leaves on a message after its first dispatch.
func dropStaleGroupFirst(p *program, step int, theirs, ours string) string {
	message, _, _ := strings.Cut(theirs, " ")
	if !strings.Contains(ours, groupFirst) && (strings.HasPrefix(p.steps[step], "browse") || len(p.receivers(message, step+1)) > 1) {
		return strings.Replace(theirs, groupFirst, "", 1)
	}
	return theirs
}

// dropZeroExpiration removes originalExpiration from a dead letter that was sent without a time to live.
func dropZeroExpiration(p *program, _ int, theirs, _ string) string {
	if message, _, _ := strings.Cut(theirs, " "); option(p.definition(message), "ttl") == "" {
		return strings.Replace(theirs, " originalExpiration=new", "", 1)
	}
	return theirs
}

// dropAcknowledgementError removes the error about a message that was acknowledged individually after a recover.
func dropAcknowledgementError(p *program, step int, theirs, _ string) string {
	for i, earlier := range p.steps[:step] {
		if words := strings.Fields(earlier); words[0] == "ack" {
			session := strings.Fields(p.definition(words[1]))[2]
			if strings.HasSuffix(p.definition(session), "individual") && slices.Contains(p.steps[:i], "recover "+session) {
				return strings.ReplaceAll(theirs, " and an asynchronous JMSException", "")
			}
		}
	}
	return theirs
}

// sortFinalMessages sorts the outcomes of the two steps that drain a queue, if returned messages changed their order. The
// comparison can then go on to their delivery counts and properties.
func (p *program) sortFinalMessages(step int) {
	if step+1 >= len(p.leaseMQ) || !strings.HasPrefix(p.steps[step], "consume") || !strings.HasSuffix(p.steps[step+1], " all") ||
		!returnedMessageOvertook(p, step) {
		return
	}
	sorted := func(list, separator string) string {
		return strings.Join(slices.Sorted(strings.SplitSeq(list, separator)), separator)
	}
	for _, outcomes := range [][]outcome{p.activeMQ, p.leaseMQ} {
		outcomes[step].dispatches = sorted(outcomes[step].dispatches, " ")
		outcomes[step+1].result = sorted(strings.ReplaceAll(outcomes[step+1].result, groupFirst, ""), ", ")
	}
}

// returnedMessageOvertook reports whether ActiveMQ chose a returned message where LeaseMQ chose an older one.
func returnedMessageOvertook(p *program, step int) bool {
	return slices.ContainsFunc(p.mismatches(step), func(m mismatch) bool {
		return m.ours != "" && len(p.receivers(m.theirs, step)) > 0 && p.arrivedBefore(m.ours, m.theirs) &&
			(!strings.Contains(p.definition(m.ours), "@priority") || p.priority(m.ours) == p.priority(m.theirs))
	})
}

// prefetchDiffersAfter returns a test for an extra message to a consumer with prefetch 1 whose session has run the verb,
// or that has given up on a message.
func prefetchDiffersAfter(verb string) func(*program, int) bool {
	return func(p *program, step int) bool {
		return slices.ContainsFunc(p.mismatches(step), func(m mismatch) bool {
			definition := p.definition(m.consumer)
			// On a priority queue, an extra message that is seen a step late can take the place of a more urgent one.
			extra := m.ours == "" || m.theirs == "" || strings.Contains(definition, "@priority")
			since := p.steps[slices.Index(p.steps, definition) : step+1]
			gaveUp := slices.ContainsFunc(dispatchesOf(p.activeMQ[:step+1]...), func(d dispatch) bool {
				return d.consumer == "dead" && slices.Contains(p.receivers(d.message, step), m.consumer)
			})
			return extra && option(definition, "prefetch") == "1" && (gaveUp || slices.Contains(since, verb+" "+strings.Fields(definition)[2]))
		})
	}
}

// countedMoreAfter returns a test for results that differ only in higher delivery counts from LeaseMQ. Each such message
// must have been with an earlier consumer that has the given session mode and option.
func countedMoreAfter(mode, option string) func(*program, int) bool {
	count := regexp.MustCompile(` JMSXDeliveryCount=\d`)
	return func(p *program, step int) bool {
		return p.activeMQ[step].dispatches == p.leaseMQ[step].dispatches && slices.EqualFunc(
			strings.Split(p.activeMQ[step].result, ", "), strings.Split(p.leaseMQ[step].result, ", "), func(theirs, ours string) bool {
				if theirs == ours || count.ReplaceAllString(theirs, "") != count.ReplaceAllString(ours, "") {
					return theirs == ours
				}
				receivers := p.receivers(strings.Fields(ours)[0], step+1)
				if !strings.HasPrefix(p.steps[step], "browse") {
					receivers = receivers[:max(len(receivers)-1, 0)]
				}
				return count.FindString(theirs) < count.FindString(ours) && slices.ContainsFunc(receivers, func(consumer string) bool {
					definition := p.definition(consumer)
					return strings.Contains(definition, option) && strings.HasSuffix(p.definition(strings.Fields(definition)[2]), mode)
				})
			})
	}
}

// countedMoreAfterReplay is like countedMoreAfter, once the program has run the verb that replays messages in that mode.
func countedMoreAfterReplay(verb, mode string) func(*program, int) bool {
	return func(p *program, step int) bool {
		replayed := slices.ContainsFunc(p.steps[:step], func(s string) bool { return strings.HasPrefix(s, verb+" ") })
		return replayed && countedMoreAfter(mode, "")(p, step)
	}
}

// groupStayedOpen reports whether the step is about group A, after a consumer was given that group by a message that
// also closes it. No other group is ever closed.
func groupStayedOpen(p *program, step int) bool {
	inGroup := func(message string) bool { return option(p.definition(message), "JMSXGroupID") == "@A" }
	outcomes := p.activeMQ[step].String() + " " + p.leaseMQ[step].String()
	if !slices.ContainsFunc(regexp.MustCompile(`\bm\d+`).FindAllString(outcomes, -1), inGroup) {
		return false
	}
	owns := map[string]bool{}
	for _, d := range dispatchesOf(p.activeMQ[:step+1]...) {
		if closes := option(p.definition(d.message), "JMSXGroupSeq") == "int:-1"; inGroup(d.message) && !strings.Contains(p.definition(d.message), " topic://@") {
			if closes && !owns[d.consumer] {
				return true
			}
			owns[d.consumer] = !closes
		}
	}
	return false
}

// secondCopyDied reports whether LeaseMQ dead-lettered a topic's message for a second subscription.
func secondCopyDied(p *program, step int) bool {
	return slices.ContainsFunc(p.mismatches(step), func(m mismatch) bool {
		return m.consumer == "dead" && strings.Contains(p.definition(m.ours), " topic://@") && slices.Contains(p.receivers(m.ours, step+1), "dead")
	})
}

type dispatch struct{ consumer, message string }

func dispatchesOf(outcomes ...outcome) (all []dispatch) {
	for _, o := range outcomes {
		for word := range strings.FieldsSeq(o.dispatches) {
			consumer, message, _ := strings.Cut(word, ":")
			all = append(all, dispatch{consumer, message})
		}
	}
	return all
}

// mismatch is the first pair of different messages that the brokers sent to a consumer in a step. One may be empty.
type mismatch struct{ consumer, theirs, ours string }

func (p *program) mismatches(step int) (all []mismatch) {
	messages := map[string][2][]string{}
	for broker, o := range []outcome{p.activeMQ[step], p.leaseMQ[step]} {
		for _, d := range dispatchesOf(o) {
			lists := messages[d.consumer]
			lists[broker] = append(lists[broker], d.message)
			messages[d.consumer] = lists
		}
	}
	for consumer, lists := range messages {
		theirs, ours := append(lists[0], ""), append(lists[1], "")
		for i := range min(len(theirs), len(ours)) {
			if theirs[i] != ours[i] {
				all = append(all, mismatch{consumer, theirs[i], ours[i]})
				break
			}
		}
	}
	return all
}

// receivers returns the consumers that ActiveMQ sent a message to before the given step.
func (p *program) receivers(message string, step int) (consumers []string) {
	for _, d := range dispatchesOf(p.activeMQ[:step]...) {
		if d.message == message {
			consumers = append(consumers, d.consumer)
		}
	}
	return consumers
}

// definition returns the step that creates an object, or an empty string.
func (p *program) definition(name string) string {
	for _, step := range p.steps {
		if strings.Fields(step)[1] == name {
			return step
		}
	}
	return ""
}

// arrivedBefore reports whether message a was sent or committed before message b.
func (p *program) arrivedBefore(a, b string) bool {
	arrival := func(message string) []int {
		sent := slices.Index(p.steps, p.definition(message))
		if session := strings.Fields(p.steps[sent])[2]; strings.HasSuffix(p.definition(session), "transacted") {
			return []int{sent + slices.Index(p.steps[sent:], "commit "+session), sent}
		}
		return []int{sent, sent}
	}
	return slices.Compare(arrival(a), arrival(b)) < 0
}

func (p *program) priority(message string) string {
	return strings.TrimPrefix(option(p.definition(message), "priority"), "4") // 4 is the default
}

// option returns the value of a step's option, or an empty string.
func option(step, name string) string {
	_, rest, _ := strings.Cut(step, " "+name+"=")
	value, _, _ := strings.Cut(rest, " ")
	return value
}
