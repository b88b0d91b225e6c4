package match

import "strings"

// ReplyTopicPrefix starts the name of a temporary reply topic. The rest is a token, with which any client may publish there.
const ReplyTopicPrefix = "$temp/"

// shownTokenDigits is enough to tell tokens apart, and leaves 96 of their 128 bits secret.
const shownTokenDigits = 8

// ShortToken returns the part of a temporary destination's token that logs and monitoring may show.
func ShortToken(token string) string {
	if len(token) <= shownTokenDigits {
		return token
	}
	return token[:shownTokenDigits] + "..."
}

// HideToken returns a topic or filter as logs and monitoring may show it. Only a temporary reply topic is changed.
func HideToken(topic string) string {
	if token, ok := strings.CutPrefix(topic, ReplyTopicPrefix); ok {
		return ReplyTopicPrefix + ShortToken(token)
	}
	return topic
}
