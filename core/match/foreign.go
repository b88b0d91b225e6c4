package match

import (
	"fmt"
	"slices"
	"strings"
)

// Each protocol spells names and wildcards in its own way. Text in the wrong spelling is usually valid, but matches only
// itself. The functions in this file detect that mistake, and show the right spelling.

// Name is the name of a queue or a topic, or a pattern for such names.
type Name struct {
	Text  string
	Topic bool
}

// String returns the kind and the quoted text, for messages.
func (n Name) String() string {
	if n.Topic {
		return fmt.Sprintf("topic %.300q", n.Text)
	}
	return fmt.Sprintf("queue %.300q", n.Text)
}

// addressForm is one way in which a protocol writes a name.
type addressForm struct {
	prefix  string
	clients string
	resolve func(rest string) Name // returns an empty name if the text after the prefix is not valid
}

var addressForms = []addressForm{
	{"/queue/", "STOMP", plainQueue},
	{"/amq/queue/", "STOMP", escapedQueue},
	{"/topic/", "STOMP", dottedTopic},
	{"/exchange/amq.topic/", "STOMP", dottedTopic},
	{"/exchange/amq.", "STOMP", exchangeTopic},
	{"queue://", "JMS and AMQP", plainQueue},
	{"topic://", "JMS and AMQP", dottedTopic},
	{"/queues/", "AMQP", escapedQueue},
	{"/exchanges/amq.topic/", "AMQP", dottedTopic},
	{"$queue/", "MQTT", plainQueue},
	{"$share/", "MQTT", sharedTopic},
	{"http://", "SQS", queueInURL},
	{"https://", "SQS", queueInURL},
	{"arn:", "SQS and SNS", nameInARN},
}

func plainQueue(text string) Name {
	if text == "#" || text == "+" {
		text = "*"
	}
	return Name{Text: strings.TrimSuffix(text, "/#")}
}

func escapedQueue(text string) Name { return Name{Text: Unescape(text)} }

func dottedTopic(text string) Name {
	filter, _, _, ok := ParseRoutingPattern(text)
	if !ok || CheckDottedSyntax(text) != nil {
		filter = respell(text, "/", "+", "#")
	}
	return Name{Text: filter, Topic: true}
}

func exchangeTopic(text string) Name { return Name{Text: "$exchange/amq." + text, Topic: true} }

func sharedTopic(text string) Name {
	_, filter, _ := strings.Cut(text, "/")
	return Name{Text: filter, Topic: true}
}

func queueInURL(text string) Name {
	_, path, _ := strings.Cut(strings.TrimSuffix(text, "/"), "/")
	return escapedQueue(path[strings.LastIndexByte(path, '/')+1:])
}

// nameInARN parses PARTITION:SERVICE:REGION:ACCOUNT:NAME.
func nameInARN(text string) Name {
	switch parts := strings.SplitN(text, ":", 5); {
	case len(parts) < 5:
	case parts[1] == "sqs":
		return Name{Text: parts[4]}
	case parts[1] == "sns":
		return Name{Text: "sns/" + parts[4], Topic: true}
	}
	return Name{}
}

// Intended returns what n stands for if it has the spelling of a protocol, and names that protocol. Otherwise it returns
// n and "". A topic with a dot and no slash counts as such a spelling, although it is a legal MQTT topic.
func (n Name) Intended() (intended Name, clients string) {
	address, _, _ := strings.Cut(n.Text, "?") // options are not part of a name
	for _, form := range addressForms {
		rest, ok := strings.CutPrefix(address, form.prefix)
		if !ok {
			continue
		}
		if name := form.resolve(rest); name.Text != "" {
			return name, form.clients
		}
	}
	if n.Topic && strings.Contains(n.Text, ".") && !strings.Contains(n.Text, "/") {
		return dottedTopic(n.Text), "STOMP, JMS and AMQP"
	}
	return n, ""
}

// Hint returns a sentence with the right spelling if n has that of a protocol, and "" otherwise.
func (n Name) Hint() string {
	intended, clients := n.Intended()
	if clients == "" {
		return ""
	}
	return fmt.Sprintf("%.300q is taken literally here; for what %s clients call by that name, use the %s",
		n.Text, clients, intended)
}

// QueueHint returns the [Name.Hint] of a queue name or pattern.
func QueueHint(name string) string { return Name{Text: name}.Hint() }

// TopicHint returns the [Name.Hint] of a topic or filter.
func TopicHint(filter string) string { return Name{Text: filter, Topic: true}.Hint() }

// DottedHint is like TopicHint for a setting that takes a dotted name.
func DottedHint(name string) string {
	if !strings.Contains(name, "/") {
		return ""
	}
	return fmt.Sprintf("%.300q is taken literally here; use dots and no prefix, as in %.300q",
		name, respell(name, ".", "*", ">"))
}

// Hints returns the hints that are not empty, each preceded by the place where its name was found.
func Hints(place string, hints ...string) (found []string) {
	for _, hint := range hints {
		if hint != "" {
			found = append(found, place+": "+hint)
		}
	}
	return found
}

// CheckFilterSyntax returns an error if a topic filter is invalid, or has the wildcards of a dotted name or of [Glob].
func CheckFilterSyntax(filter string) error {
	valid := CheckFilter(filter) == nil
	foreignWildcard := func(level string) bool { return level == ">" || strings.HasSuffix(level, "*") }
	if valid && !slices.ContainsFunc(splitAny(filter), foreignWildcard) {
		return nil
	}
	problem := "is not a valid topic filter"
	example := respell(withoutAddress(filter), "/", "+", "#")
	if valid {
		problem = "has wildcards that match only themselves"
	}
	if example == filter || CheckFilter(example) != nil {
		example = "devices/+/up or sensors/#"
	}
	return fmt.Errorf("%.100q %s: separate levels with / and use the wildcards + and # as whole levels, as in %.100s",
		filter, problem, example)
}

// CheckDottedSyntax returns an error if a dotted name has the wildcards of a topic filter or of [Glob].
func CheckDottedSyntax(name string) error {
	for level := range strings.SplitSeq(name, ".") {
		if level != "*" && level != ">" && (strings.HasSuffix(level, "*") || hasLevel(level, "+", "#", "*", ">")) {
			return fmt.Errorf("%.100q has wildcards that match only themselves: "+
				"separate levels with dots and use * and > as whole levels, as in %.100s",
				name, respell(name, ".", "*", ">"))
		}
	}
	return nil
}

// CheckGlobSyntax returns an error if a pattern for [Glob] has the wildcards of a topic filter or of a dotted name.
func CheckGlobSyntax(pattern string) error {
	if hasLevel(pattern, "+", "#", ">") {
		return fmt.Errorf("%.100q is not a valid queue pattern: "+
			"the only wildcard is *, which matches any text, as in %.100s",
			pattern, strings.NewReplacer("+", "*", "#", "*", ">", "*").Replace(withoutAddress(pattern)))
	}
	return nil
}

// withoutAddress returns the name in an address such as /queue/orders, and any other text as it is.
func withoutAddress(text string) string {
	intended, _ := Name{Text: text}.Intended()
	return intended.Text
}

// splitAny splits text into levels at both separators.
func splitAny(text string) []string { return strings.Split(strings.ReplaceAll(text, ".", "/"), "/") }

func hasLevel(text string, levels ...string) bool {
	return slices.ContainsFunc(splitAny(text), func(level string) bool { return slices.Contains(levels, level) })
}

// respell rewrites text of any syntax with the given separator, and the given wildcards for one level and for the rest.
func respell(text, separator, one, rest string) string {
	levels := splitAny(strings.TrimPrefix(strings.TrimPrefix(text, "/topic/"), "topic://"))
	for i, level := range levels {
		if level == "#" || level == ">" {
			levels[i] = rest
		} else if level == "+" || strings.HasSuffix(level, "*") {
			levels[i] = one
		}
	}
	return strings.Join(levels, separator)
}
