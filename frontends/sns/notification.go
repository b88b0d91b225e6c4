package sns

import (
	"cmp"
	"context"
	"crypto"
	"crypto/hmac"
	"crypto/rand"
	"crypto/rsa"
	"crypto/sha256"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/base64"
	"encoding/hex"
	"encoding/pem"
	"net/http"
	"slices"
	"strings"
	"time"
	"unicode/utf8"

	_ "crypto/sha1" // for signature version 1

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/core/discard"
	"github.com/leasemq/broker/core/message"
	"github.com/leasemq/broker/frontends/internal/awswire"
	"github.com/leasemq/broker/frontends/sns/internal/filter"
)

// The types of messages to subscribers.
const (
	typeNotification = "Notification"
	typeSubscribe    = "SubscriptionConfirmation"
	typeUnsubscribe  = "UnsubscribeConfirmation"
)

const (
	signatureWork    = 200 // see core.Copy.Work
	maxRawAttributes = 10  // of a message that is published through SNS and delivered raw to a queue, as on AWS
	// noSignature is the Signature of an unsigned envelope: "unsigned" in base64. Parsers require the field, and some decode it.
	noSignature = "dW5zaWduZWQ="
	// headerAttribute, followed by a name, is a system attribute of a message in an outbox. It becomes an HTTP header.
	headerAttribute = message.SNSHeaderPrefix
	// regionAttribute is the system attribute with the publisher's region, if that differs from the topic's. The copies for
	// subscriptions do not have it.
	regionAttribute = headerAttribute + "region"
)

// notification holds the work that the subscriptions of a topic share for one message. It is the Shared field of a
// core.Offer.
type notification struct {
	*core.Offer
	topicARN   string // in the publisher's region
	subject    string
	attributes []core.Attribute // the user attributes, without the subject
	byName     *filter.Document // the same attributes, for filter policies; made on demand
	variants   []*variant
}

// variant is the message as the subscriptions of one or more protocols see it. Its fields are made on demand.
type variant struct {
	protocol         string // empty for the default text
	text             []byte
	document         *filter.Document
	parsed           bool // document is valid
	raw              *core.Message
	signed, unsigned sharedEnvelope
}

// sharedEnvelope is an envelope without the fields that depend on the subscription, which belong at the offset urlsAt.
type sharedEnvelope struct {
	message    *core.Message
	urlsAt     int
	sequenceAt int
}

func newNotification(aws *awswire.Endpoint, t *topicSettings, o *core.Offer) *notification {
	n := &notification{Offer: o, topicARN: t.arn, variants: []*variant{{text: o.Message.Body}}}
	sender := core.Stored{Origin: o.Message.Origin, Topic: []byte(o.Message.Topic)}
	for _, a := range o.Message.Attributes {
		if a.AppliedEncoding() { // subscribers get the text and the attribute as they were sent
			a.Kind = core.AttributeUser
			n.variants[0].text = message.EncodeBody(o.Message.Body, slices.Values(o.Message.Attributes))
		}
		switch protocol, isText := strings.CutPrefix(a.Name, textAttribute); {
		case a.Kind == core.AttributeSystem && isText:
			n.variants = append(n.variants, &variant{protocol: protocol, text: a.Value})
		case isRegionAttribute(&a) && awswire.ValidRegion(string(a.Value)):
			n.topicARN = aws.ARN(string(a.Value), pluginName, t.Name)
		case a.Kind != core.AttributeUser, sender.Withheld(&a, core.OriginSQS):
		case a.Name == subjectAttribute:
			n.subject = strings.ToValidUTF8(string(a.Value), "\uFFFD")
		default:
			n.attributes = append(n.attributes, a)
		}
	}
	return n
}

func isRegionAttribute(a *core.Attribute) bool {
	return a.Kind == core.AttributeSystem && a.Name == regionAttribute
}

// copyFor applies a subscription's filter policy to a published message, and returns the raw message or its envelope. The
// core calls it as the subscription's Copy function.
func (s *service) copyFor(sub *subscription, o *core.Offer) core.Copy {
	if o.Message.SizeBytes() > maxMaxBytes+maxSubjectBytes { // a delayed message may be older than its topic
		return core.Copy{Message: o.Message, Undeliverable: new(discard.TooLarge)}
	}
	n, _ := o.Shared.(*notification)
	if n == nil {
		n = newNotification(s.aws, sub.topic.settings.Load(), o)
		o.Shared = n
	}
	v := n.variants[max(0, slices.IndexFunc(n.variants, func(v *variant) bool { return v.protocol == sub.Protocol }))]
	if sub.filter != nil && !sub.filter.Match(n.document(sub, v), &o.Steps) {
		return core.Copy{}
	}
	var c core.Copy
	if sub.raw || sub.Protocol == protocolSMS {
		c.Message = n.bare(v)
		if sub.Protocol == protocolSQS && o.Message.Origin == core.OriginSQS && len(n.attributes) > maxRawAttributes {
			c.Undeliverable = new(discard.TooManyAttributes)
		}
	} else {
		c = n.envelope(sub, v, s.signer.Load(), sub.isHTTP() || s.signForQueues.Load())
	}
	if sub.isHTTP() {
		c.Message = new(withHeaders(*c.Message, typeNotification, n.topicARN, o.Message.ID, sub.raw))
		if sub.raw {
			c.Message.Body = v.text // an endpoint gets no attributes, so it gets the body as it was sent
		}
	}
	return c
}

// document returns what the subscription's filter policy tests. Each text is parsed once for all subscriptions.
func (n *notification) document(sub *subscription, v *variant) *filter.Document {
	if sub.Attributes[attrFilterScope] == scopeBody {
		if !v.parsed && n.Reserve(filter.ParsedBytes(v.text)) {
			v.document = filter.ParseBody(v.text)
			v.parsed = true
		}
		return v.document
	}
	if len(n.attributes) == 0 {
		return nil // as on AWS, not even {"exists": false} matches
	}
	if n.byName == nil {
		for _, a := range n.attributes {
			if a.Type == "String.Array" && !n.Reserve(filter.ParsedBytes(a.Value)) {
				return nil
			}
		}
		n.byName = new(filter.Document)
		for _, a := range n.attributes {
			n.byName.AddAttribute(a.Name, a.Type, a.Value)
		}
	}
	return n.byName
}

// bare returns the message for raw delivery.
func (n *notification) bare(v *variant) *core.Message {
	if v.raw == nil {
		v.raw = new(*n.Message)
		if v.protocol != "" {
			v.raw.Body = v.text
		}
		v.raw.Attributes = slices.DeleteFunc(slices.Clone(v.raw.Attributes), func(a core.Attribute) bool {
			return a.Name == subjectAttribute || a.IsAlternativeBody() || isRegionAttribute(&a)
		})
	}
	return v.raw
}

// envelope returns the copy whose body is the JSON envelope for a subscription. The envelopes of a FIFO topic have no
// signature fields, regardless of sign.
func (n *notification) envelope(sub *subscription, v *variant, key *signer, sign bool) (c core.Copy) {
	standard := !isFIFO(sub.Topic)
	e := &v.unsigned
	if sign && standard {
		e = &v.signed
		if e.message == nil {
			*e = n.prepare(v, sub.topic.settings.Load(), key)
			c.Work = signatureWork
		}
	} else if e.message == nil {
		*e = n.prepare(v, sub.topic.settings.Load(), nil)
	}
	urls := make([]byte, 0, 2*len(sub.URLBase)+len(n.topicARN)+idBytes+160)
	if standard {
		urls = appendField(urls, "SigningCertURL", key.certificateURL(sub))
	}
	unsubscribeURL := sub.URLBase + "/?Action=Unsubscribe&SubscriptionArn=" + sub.arn(n.topicARN)
	if sub.isHTTP() && !sub.SecretID {
		unsubscribeURL += "&Token=" + key.unsubscribeToken(sub.ID)
	}
	urls = appendField(urls, "UnsubscribeURL", unsubscribeURL)
	c.Message = e.message
	c.SequenceAt = e.sequenceAt
	c.Insertion = message.Insertion{At: e.urlsAt, Text: urls}
	return c
}

// prepare makes the parts of the envelope that are the same for all subscriptions. It signs them unless key is nil.
func (n *notification) prepare(v *variant, t *topicSettings, key *signer) (e sharedEnvelope) {
	text := string(v.text)
	attributes := n.attributes
	if !utf8.Valid(v.text) || awswire.HasNonCharacter(v.text) {
		text = base64.StdEncoding.EncodeToString(v.text)
		attributes = append(slices.Clip(attributes), core.Attribute{
			Name:  message.AttributeBodyEncoding,
			Value: []byte(message.EncodingBase64),
		})
	}
	fields := [][2]string{{"Type", typeNotification}, {"MessageId", n.Message.ID.String()}, {"TopicArn", n.topicARN}}
	if n.subject != "" {
		fields = append(fields, [2]string{"Subject", n.subject})
	}
	fields = append(fields, [2]string{"Message", text}, [2]string{"Timestamp", timestamp(time.UnixMilli(n.At))})
	var body []byte
	if isFIFO(t.Name) {
		body = appendField(appendFields(fields), "SequenceNumber", strings.Repeat("0", core.SequenceDigits))
		e.sequenceAt = len(body) - len(`"`) - core.SequenceDigits
	} else {
		body = key.signed(fields, t)
	}
	e.urlsAt = len(body)
	if len(attributes) > 0 {
		body = appendAttributes(append(body, `,"MessageAttributes":{`...), attributes)
	}
	m := n.Message
	e.message = &core.Message{
		Body: append(body, '}'), Origin: core.OriginSQS, Topic: m.Topic, Group: m.Group, DedupID: m.DedupID,
		Priority: m.Priority, Delay: m.Delay, TTL: m.TTL, ExpiresAt: m.ExpiresAt,
	}
	isTrace := func(a core.Attribute) bool { return a.Kind == core.AttributeSystem && a.Name == traceAttribute }
	if i := slices.IndexFunc(m.Attributes, isTrace); i >= 0 {
		e.message.Attributes = m.Attributes[i : i+1 : i+1]
	}
	return e
}

// appendAttributes appends the members and the end of the envelope's MessageAttributes.
func appendAttributes(b []byte, attributes []core.Attribute) []byte {
	for i, a := range attributes {
		if slices.ContainsFunc(attributes[i+1:], func(later core.Attribute) bool { return later.Name == a.Name }) {
			continue // other protocols allow repeated names; the last one wins
		}
		kind := cmp.Or(a.Type, "String")
		value := string(a.Value)
		if !strings.HasPrefix(kind, "Binary") && !awswire.ValidText(a.Value) {
			kind = "Binary"
		}
		if strings.HasPrefix(kind, "Binary") {
			value = base64.StdEncoding.EncodeToString(a.Value)
		}
		b = append(awswire.AppendQuoted(b, []byte(a.Name)), ':')
		b = append(append(b, appendFields([][2]string{{"Type", kind}, {"Value", value}})...), "},"...)
	}
	return append(b[:len(b)-1], '}')
}

// appendFields starts a JSON object with string members.
func appendFields(fields [][2]string) []byte {
	size := len("}")
	for _, f := range fields {
		size += len(`,"":""`) + len(f[0]) + len(f[1])
	}
	b := make([]byte, 0, size)
	for _, f := range fields {
		b = appendField(b, f[0], f[1])
	}
	b[0] = '{'
	return b
}

func appendField(b []byte, name, value string) []byte {
	return awswire.AppendQuoted(append(b, `,"`+name+`":`...), []byte(value))
}

func timestamp(t time.Time) string { return t.UTC().Format("2006-01-02T15:04:05.000Z") }

// withHeaders returns m with the attributes from which an outbox makes the HTTP headers.
func withHeaders(m core.Message, kind, topicARN string, id core.MessageID, raw bool) core.Message {
	add := func(name, value string) {
		m.Attributes = append(slices.Clip(m.Attributes), core.Attribute{
			Kind:  core.AttributeSystem,
			Name:  headerAttribute + name,
			Value: []byte(value),
		})
	}
	add("message-type", kind)
	add("message-id", id.String())
	add("topic-arn", topicARN)
	if raw {
		add("rawdelivery", "true")
	}
	return m
}

// notice returns a signed SubscriptionConfirmation or UnsubscribeConfirmation for an HTTP endpoint. The kind is typeSubscribe
// or typeUnsubscribe.
func (s *service) notice(sub *subscription, t *topicSettings, kind string) core.Message {
	topicARN := s.aws.ARN(cmp.Or(sub.Region, t.Region), pluginName, t.Name)
	text := "You have chosen to subscribe to the topic " + topicARN + ".\nTo confirm the subscription"
	if kind == typeUnsubscribe {
		text = "You have chosen to deactivate subscription " + sub.arn(topicARN) +
			".\nTo cancel this operation and restore the subscription"
	}
	id := core.NewMessageID()
	key := s.signer.Load()
	body := key.signed([][2]string{
		{"Type", kind},
		{"MessageId", id.String()},
		{"Token", sub.Token},
		{"TopicArn", topicARN},
		{"Message", text + ", visit the SubscribeURL included in this message."},
		{"SubscribeURL", sub.URLBase + "/?Action=ConfirmSubscription&TopicArn=" + topicARN + "&Token=" + sub.Token},
		{"Timestamp", timestamp(s.host.Now())},
	}, t)
	body = append(appendField(body, "SigningCertURL", key.certificateURL(sub)), '}')
	return withHeaders(core.Message{Body: body, Origin: core.OriginSQS, Internal: true}, kind, topicARN, id, false)
}

// keyPair is the stored form of the signing key. The broker creates it when a subscription first needs it.
type keyPair struct {
	Key         []byte `json:"key"`         // PKCS #1, DER
	Certificate []byte `json:"certificate"` // self-signed, DER
}

// signer signs messages, as described in the Amazon SNS Developer Guide under "Verifying message signatures".
type signer struct {
	key         *rsa.PrivateKey
	certificate []byte // PEM
	path        string // of the certificate's URL
	urlBase     string // sns.certificate_url_base without a trailing slash; may be empty
}

func (k *keyPair) signer(urlBase string) (*signer, error) {
	key, err := x509.ParsePKCS1PrivateKey(k.Key)
	sum := sha256.Sum256(k.Certificate)
	return &signer{
		key:         key,
		certificate: pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: k.Certificate}),
		path:        awswire.CertificatePrefix + hex.EncodeToString(sum[:16]) + ".pem",
		urlBase:     strings.TrimRight(urlBase, "/"),
	}, err
}

func (s *signer) certificateURL(sub *subscription) string {
	return cmp.Or(s.urlBase, sub.URLBase) + s.path
}

// unsubscribeToken returns the secret in the UnsubscribeURL of a subscription whose ID is not secret.
func (s *signer) unsubscribeToken(id string) string {
	mac := hmac.New(sha256.New, s.key.D.Bytes())
	mac.Write([]byte("unsubscribe " + id))
	return hex.EncodeToString(mac.Sum(nil)[:16])
}

// createKey creates and stores the signing key unless it exists.
func (s *service) createKey() error {
	if s.signer.Load() != nil {
		return nil
	}
	key, err := s.generateKey()
	if err != nil {
		return err
	}
	return s.storeKey(key, commit)
}

// storeKey makes key the signing key, with a new certificate. The caller must hold s.mu.
func (s *service) storeKey(key *rsa.PrivateKey, commit func(*core.Tx) error) (err error) {
	template := &x509.Certificate{
		Subject: pkix.Name{CommonName: "LeaseMQ SNS"}, KeyUsage: x509.KeyUsageDigitalSignature,
		NotBefore: s.host.Now().AddDate(0, 0, -1), NotAfter: s.host.Now().AddDate(50, 0, 0),
	}
	pair := keyPair{Key: x509.MarshalPKCS1PrivateKey(key)}
	tx := s.broker.Begin()
	if pair.Certificate, err = x509.CreateCertificate(rand.Reader, template, template, key.Public(), key); err != nil {
		return err
	}
	created, err := pair.signer(s.config.CertificateURLBase)
	if err == nil {
		err = put(tx, keyRecord, pair)
	}
	if err == nil {
		err = commit(tx)
	}
	if err == nil {
		s.signer.Store(created)
	}
	return err
}

func newKey() (*rsa.PrivateKey, error) { return rsa.GenerateKey(rand.Reader, 2048) }

// replaceKey serves POST /api/v1/plugins/sns/signing-key. It responds once the new key is durable.
func (p *Plugin) replaceKey(w http.ResponseWriter, r *http.Request) {
	s := p.running.Load()
	if s == nil {
		http.Error(w, "SNS is not running on this node; use the primary of shard 0", http.StatusServiceUnavailable)
		return
	}
	key, err := newKey()
	if err == nil {
		s.mu.Lock()
		err = s.storeKey(key, func(tx *core.Tx) error {
			_, err := tx.Commit(context.WithoutCancel(r.Context())) // the key in use must be the stored one
			return err
		})
		s.mu.Unlock()
	}
	if err != nil {
		http.Error(w, "replace the signing key: "+err.Error(), http.StatusServiceUnavailable)
		return
	}
	w.WriteHeader(http.StatusNoContent)
}

// signed starts a JSON object with the given fields and their signature, which is noSignature if s is nil.
func (s *signer) signed(fields [][2]string, t *topicSettings) []byte {
	version := "1"
	algorithm := crypto.SHA1
	if t.Attributes[attrSignatureVersion] == "2" {
		version = "2"
		algorithm = crypto.SHA256
	}
	if s == nil {
		return appendFields(append(fields, [2]string{"SignatureVersion", version}, [2]string{"Signature", noSignature}))
	}
	h := algorithm.New()
	byName := func(a, b [2]string) int { return strings.Compare(a[0], b[0]) }
	for _, f := range slices.SortedFunc(slices.Values(fields), byName) {
		h.Write([]byte(f[0] + "\n" + f[1] + "\n"))
	}
	signature, _ := rsa.SignPKCS1v15(nil, s.key, algorithm, h.Sum(nil)) // cannot fail for a key that has been parsed
	encoded := base64.StdEncoding.EncodeToString(signature)
	return appendFields(append(fields, [2]string{"SignatureVersion", version}, [2]string{"Signature", encoded}))
}
