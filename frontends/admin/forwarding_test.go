package admin_test

import (
	"strings"
	"testing"
)

// forwardingRules each lead from the queue "in" to the queue "target".
var forwardingRules = []struct{ setting, value, none, destination, warning string }{
	{"copy_to", `["target"]`, `[]`, `"queue":"target"`, `\"target\" gets no copy`},
	{"forward_to", `"target"`, `""`, `"queue":"target"`, `messages stay in \"in\"`},
	{"publish_topic", `"news"`, `""`, `"filter":"news"`, `messages stay in \"in\"`},
}

// startWithRule returns a broker on which ann has given the queue "in" a setting that leads to a destination.
func startWithRule(t *testing.T, setting, destination string) *fullNode {
	n := startBroker(t)
	n.do(200, `POST definitions?discard=true {"version":1,
		"users":[{"name":"ann","has_password":true}],
		"permissions":[{"name":"user:ann","rules":["queue all *","topic all #"]}],
		"queues":[{"name":"target"},
			{"name":"in","settings":{`+setting+`},"rule_users":[{`+destination+`,"user":{"name":"ann","listed":true}}]}],
		"bindings":[{"queue":"target","filter":"news"}]}`)
	return n
}

// expectForwarding sends a message to the queue "in", and checks the rule that the user ann has set there. An empty warning means
// that the rule works: the message reaches the queue "target". Otherwise the rule has stopped: the message does not arrive, the
// response contains the warning, and both the response and the queue's explanation name ann.
func (n *fullNode) expectForwarding(body, warning string) {
	n.t.Helper()
	works := warning == ""
	sent := n.do(200, `POST queues/in/messages {"messages":[{"body":"`+body+`"}]}`, warning)
	for _, got := range []string{sent, n.do(200, "GET queues/in/explain")} {
		if blamed := strings.Contains(got, `user \"ann\"`); blamed == works {
			n.t.Errorf("%s: got %s, want ann named: %t", body, got, !works)
		}
	}
	if arrived := strings.Contains(n.do(200, "GET queues/target/messages"), body); arrived != works {
		n.t.Errorf("%s: the message arrived: %t, want %t", body, arrived, works)
	}
}

func TestSendAndExplainNameAStoppedRule(t *testing.T) {
	for _, rule := range forwardingRules {
		t.Run(rule.setting, func(t *testing.T) {
			n := startWithRule(t, `"`+rule.setting+`":`+rule.value, rule.destination)
			n.expectForwarding("at first", "")
			n.do(200, "POST users/ann/disable?discard=true")
			n.expectForwarding("while disabled", rule.warning)
			n.do(200, "POST users/ann/enable")
			n.expectForwarding("once enabled", "")
			n.do(200, `PUT permissions/user:ann?discard=true {"rules":["queue read in"]}`)
			n.expectForwarding("without permission", rule.warning)
		})
	}
}

func TestOnlySettingAStoppedRuleAnewRestartsIt(t *testing.T) {
	for _, rule := range forwardingRules {
		t.Run(rule.setting, func(t *testing.T) {
			setting := `"` + rule.setting + `":` + rule.value
			n := startWithRule(t, setting, rule.destination)
			n.do(200, "POST users/ann/disable?discard=true")
			n.do(200, "POST queues/in/pause")
			n.do(200, "POST queues/in/resume")
			n.expectForwarding("after a pause", rule.warning)
			n.do(200, `PATCH queues/in {"visibility_timeout":"1m"}`)
			n.expectForwarding("after another setting", rule.warning)

			n.do(200, `PATCH queues/in {"`+rule.setting+`":`+rule.none+`}`)
			n.do(200, `PATCH queues/in {`+setting+`}`)
			n.expectForwarding("set anew", "")
		})
	}
}

func TestChangingMaxReceivesRestartsAStoppedDeadLetterQueue(t *testing.T) {
	n := startWithRule(t, `"dead_letter":{"queue":"target","max_receives":1}`, `"queue":"target"`)
	n.do(200, "POST users/ann/disable?discard=true")
	n.do(200, "POST queues/in/pause")
	n.do(200, "POST queues/in/resume")
	n.do(200, `PATCH queues/in {"publish_topic":"news"}`)
	n.do(200, "GET queues/in/explain", "rule_stopped", "change dead_letter.max_receives")

	n.do(200, `PATCH queues/in {"dead_letter":{"max_receives":2}}`)
	n.do(200, "GET queues/in/explain", `"code":"ok"`)
}

func TestNewRuleWorksDespiteAStoppedRuleWithTheSameDestination(t *testing.T) {
	for _, rule := range forwardingRules[:2] {
		t.Run(rule.setting, func(t *testing.T) {
			n := startWithRule(t, `"dead_letter":{"queue":"target","max_receives":1}`, rule.destination)
			n.do(200, "POST users/ann/disable?discard=true")
			n.do(200, `PATCH queues/in {"`+rule.setting+`":`+rule.value+`}`)
			n.expectForwarding("by the operator's rule", "")
		})
	}
}

func TestRemovingOneStoppedRuleRestartsNoOther(t *testing.T) {
	n := startWithRule(t, `"copy_to":["target"],"dead_letter":{"queue":"target","max_receives":1}`, `"queue":"target"`)
	n.do(200, "POST users/ann/disable?discard=true")
	n.do(200, `PATCH queues/in {"dead_letter":{"queue":""}}`)
	n.expectForwarding("after the removal", "gets no copy")
}

func TestChangingMaxReceivesRestartsNoForwardingRule(t *testing.T) {
	for _, rule := range forwardingRules[:2] {
		t.Run(rule.setting, func(t *testing.T) {
			setting := `"` + rule.setting + `":` + rule.value
			n := startWithRule(t, setting+`,"dead_letter":{"queue":"target","max_receives":1}`, rule.destination)
			n.do(200, "POST users/ann/disable?discard=true")
			n.do(200, `PATCH queues/in {"dead_letter":{"max_receives":2}}`)
			n.expectForwarding("after the change", rule.warning)
			n.do(200, "GET queues/in/explain", "remove the forwarding rule and set it again")

			n.do(200, `PATCH queues/in {"`+rule.setting+`":`+rule.none+`}`)
			n.do(200, `PATCH queues/in {`+setting+`}`)
			n.expectForwarding("set anew", "")
		})
	}
}
