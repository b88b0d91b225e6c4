package sns

import (
	"cmp"
	"encoding/json"
	"maps"
	"math"
	"mime"
	"slices"
	"strings"
	"time"
)

// Limits of a retry policy, as on AWS.
const (
	maxRetries      = 100
	maxRetrySeconds = 3600 // for all retries together
)

const defaultContentType = "text/plain; charset=UTF-8"

// deliveryPolicy is the DeliveryPolicy of an HTTP subscription, as described in the Amazon SNS Developer Guide under
// "Amazon SNS message delivery retries". A nil field stands for the topic's default.
type deliveryPolicy struct {
	Retry      *retryPolicy    `json:"healthyRetryPolicy"`
	Sickly     *retryPolicy    `json:"sicklyRetryPolicy"` // obsolete; AWS ignores it too
	Throttle   *throttlePolicy `json:"throttlePolicy"`
	Request    *requestPolicy  `json:"requestPolicy"`
	Guaranteed bool            `json:"guaranteed"` // obsolete
}

// topicDeliveryPolicy is the member "http" of a topic's DeliveryPolicy.
type topicDeliveryPolicy struct {
	Retry       *retryPolicy    `json:"defaultHealthyRetryPolicy"`
	NoOverrides bool            `json:"disableSubscriptionOverrides"`
	Throttle    *throttlePolicy `json:"defaultThrottlePolicy,omitzero"`
	Request     *requestPolicy  `json:"defaultRequestPolicy"`
}

// retryPolicy has four phases: retries without delay, with MinDelay, with a growing delay, and with MaxDelay.
type retryPolicy struct {
	MinDelay        int    `json:"minDelayTarget"` // seconds
	MaxDelay        int    `json:"maxDelayTarget"`
	Retries         int    `json:"numRetries"` // in all phases
	MaxDelayRetries int    `json:"numMaxDelayRetries"`
	NoDelayRetries  int    `json:"numNoDelayRetries"`
	MinDelayRetries int    `json:"numMinDelayRetries"`
	Backoff         string `json:"backoffFunction"`
}

type throttlePolicy struct {
	PerSecond int `json:"maxReceivesPerSecond"`
}

type requestPolicy struct {
	ContentType string `json:"headerContentType"`
}

func defaultRetryPolicy() *retryPolicy {
	return &retryPolicy{MinDelay: 20, MaxDelay: 20, Retries: 3, Backoff: "linear"}
}

// UnmarshalJSON gives missing members their defaults.
func (p *retryPolicy) UnmarshalJSON(b []byte) error {
	type plain retryPolicy
	*p = *defaultRetryPolicy()
	return decodePolicy(string(b), (*plain)(p))
}

// decodePolicy decodes JSON text, which may be empty, and refuses unknown members.
func decodePolicy(text string, into any) error {
	if text == "" {
		return nil
	}
	d := json.NewDecoder(strings.NewReader(text))
	d.DisallowUnknownFields()
	return d.Decode(into)
}

// delay returns the wait before a retry. The first retry has the number 0.
func (p *retryPolicy) delay(retry int) time.Duration {
	step := retry - p.NoDelayRetries - p.MinDelayRetries
	steps := p.Retries - p.NoDelayRetries - p.MinDelayRetries - p.MaxDelayRetries
	low := float64(p.MinDelay)
	high := float64(p.MaxDelay)
	seconds := high
	x := float64(step) / float64(max(steps-1, 1))
	switch backoff := strings.ToLower(p.Backoff); {
	case retry < p.NoDelayRetries:
		seconds = 0
	case step >= steps:
	case step <= 0:
		seconds = low
	case backoff == "linear":
		seconds = low + (high-low)*x
	case backoff == "arithmetic":
		seconds = low + (high-low)*x*x
	case backoff == "geometric":
		seconds = low * math.Pow(high/low, x)
	case backoff == "exponential":
		seconds = min(high, low*math.Exp2(float64(step)))
	}
	return time.Duration(seconds * float64(time.Second))
}

func (p *deliveryPolicy) check() error {
	refuse := func(format string, args ...any) error { return invalid(attrDeliveryPolicy+": "+format, args...) }
	if p.Throttle != nil && p.Throttle.PerSecond < 1 {
		return refuse("maxReceivesPerSecond must be at least 1")
	}
	if r := p.Request; r != nil {
		unprintable := strings.ContainsFunc(r.ContentType, func(r rune) bool { return r < ' ' || r > '~' })
		if _, _, err := mime.ParseMediaType(r.ContentType); err != nil || unprintable {
			return refuse("headerContentType must be a media type, such as application/json")
		}
	}
	r := cmp.Or(p.Retry, defaultRetryPolicy())
	counts := []int{r.Retries, r.NoDelayRetries, r.MinDelayRetries, r.MaxDelayRetries}
	switch {
	case slices.Min(counts) < 0 || slices.Max(counts) > maxRetries || counts[1]+counts[2]+counts[3] > r.Retries:
		return refuse("numRetries must be from 0 to %d, and at least the sum of the retries in all phases", maxRetries)
	case r.MinDelay < 1 || r.MaxDelay < r.MinDelay || r.MaxDelay > maxRetrySeconds:
		return refuse("minDelayTarget must be from 1 to maxDelayTarget, which must be at most %d", maxRetrySeconds)
	case !slices.Contains([]string{"linear", "arithmetic", "geometric", "exponential"}, strings.ToLower(r.Backoff)):
		return refuse("backoffFunction must be linear, arithmetic, geometric or exponential")
	}
	var total time.Duration
	for retry := range r.Retries {
		total += r.delay(retry)
	}
	if total > maxRetrySeconds*time.Second {
		return refuse("The retries must take at most %d seconds in total", maxRetrySeconds)
	}
	return nil
}

func parseDelivery(text string) (p deliveryPolicy, err error) {
	if err := decodePolicy(text, &p); err != nil {
		return p, invalid("%s: failed to parse JSON. %v", attrDeliveryPolicy, err)
	}
	return p, p.check()
}

// normalizeDelivery validates a subscription's policy, and returns it with null for each missing member, as AWS does.
// Terraform would report a default value as a change.
func normalizeDelivery(text string) (string, error) {
	p, err := parseDelivery(text)
	if err != nil || p == (deliveryPolicy{}) {
		return "", err
	}
	var given struct {
		Retry *struct { // hides deliveryPolicy.Retry
			MinDelay        *int    `json:"minDelayTarget"`
			MaxDelay        *int    `json:"maxDelayTarget"`
			Retries         *int    `json:"numRetries"`
			MaxDelayRetries *int    `json:"numMaxDelayRetries"`
			NoDelayRetries  *int    `json:"numNoDelayRetries"`
			MinDelayRetries *int    `json:"numMinDelayRetries"`
			Backoff         *string `json:"backoffFunction"`
		} `json:"healthyRetryPolicy"`
		deliveryPolicy
	}
	err = decodePolicy(text, &given)
	return toJSON(given), err
}

func parseTopicDelivery(text string) (topicDeliveryPolicy, error) {
	var p struct{ HTTP topicDeliveryPolicy }
	err := checkDocument(attrDeliveryPolicy, text)
	if err == nil {
		err = decodePolicy(text, &p)
	}
	if err != nil {
		return p.HTTP, invalid("%s: failed to parse JSON. %v",
			attrDeliveryPolicy, strings.TrimPrefix(err.Error(), textInvalid))
	}
	return p.HTTP, new(p.HTTP.apply(deliveryPolicy{})).check()
}

// normalizeTopicDelivery validates a topic's policy, and returns it in the form that AWS returns.
func normalizeTopicDelivery(text string) (string, error) {
	p, err := parseTopicDelivery(text)
	var given map[string]map[string]any
	if err != nil || json.Unmarshal([]byte(text), &given) != nil || given["http"] == nil {
		return text, err
	}
	maps.DeleteFunc(given["http"], func(_ string, v any) bool { return v == nil })
	given["http"]["disableSubscriptionOverrides"] = p.NoOverrides
	return toJSON(given), nil
}

// apply returns the policy that is in effect for a subscription. Only its Throttle can be nil.
func (t topicDeliveryPolicy) apply(own deliveryPolicy) deliveryPolicy {
	if t.NoOverrides {
		own = deliveryPolicy{}
	}
	return deliveryPolicy{
		Retry: cmp.Or(own.Retry, t.Retry, defaultRetryPolicy()), Throttle: cmp.Or(own.Throttle, t.Throttle),
		Request: cmp.Or(own.Request, t.Request, &requestPolicy{defaultContentType}),
	}
}

// effective returns the topic's EffectiveDeliveryPolicy.
func (t topicDeliveryPolicy) effective() string {
	p := t.apply(deliveryPolicy{})
	t.Retry = p.Retry
	t.Request = p.Request
	return toJSON(map[string]any{"http": t})
}
