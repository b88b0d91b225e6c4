package sqs

import (
	"bytes"
	"errors"
	"strings"
	"unsafe"

	"github.com/leasemq/broker/frontends/internal/awswire"
)

// targetPrefix precedes the action name in the X-Amz-Target header.
const targetPrefix = "AmazonSQS."

// action is an SQS API operation.
type action struct {
	name string
	// run validates the parameters, performs the action and writes the response.
	run func(req *request) error
	// service is true for actions that apply to the whole service, such as ListQueues. A Query request for such an
	// action is rejected if its HTTP path is that of a queue (/ACCOUNT/NAME).
	service bool
}

// actions lists all SQS actions, in the order in which AWS's API reference lists them.
var actions = []action{
	{name: "AddPermission", run: addPermission},
	{name: "CancelMessageMoveTask", run: cancelMessageMoveTask, service: true},
	{name: "ChangeMessageVisibility", run: changeMessageVisibility},
	{name: "ChangeMessageVisibilityBatch", run: changeMessageVisibilityBatch},
	{name: "CreateQueue", run: createQueue, service: true},
	{name: "DeleteMessage", run: deleteMessage},
	{name: "DeleteMessageBatch", run: deleteMessageBatch},
	{name: "DeleteQueue", run: deleteQueue},
	{name: "GetQueueAttributes", run: getQueueAttributes},
	// GetQueueUrl does not set the service flag, because AWS also accepts this action at a queue's HTTP path.
	{name: "GetQueueUrl", run: getQueueURL},
	{name: "ListDeadLetterSourceQueues", run: listDeadLetterSourceQueues},
	{name: "ListMessageMoveTasks", run: listMessageMoveTasks, service: true},
	{name: "ListQueueTags", run: listQueueTags},
	{name: "ListQueues", run: listQueues, service: true},
	{name: "PurgeQueue", run: purgeQueue},
	{name: "ReceiveMessage", run: receiveMessage},
	{name: "RemovePermission", run: removePermission},
	{name: "SendMessage", run: sendMessage},
	{name: "SendMessageBatch", run: sendMessageBatch},
	{name: "SetQueueAttributes", run: setQueueAttributes},
	{name: "StartMessageMoveTask", run: startMessageMoveTask, service: true},
	{name: "TagQueue", run: tagQueue},
	{name: "UntagQueue", run: untagQueue},
}

// dispatch reads the request and runs its action. It returns the action's name, or "" for an unknown action.
func (req *request) dispatch() (name string, err error) {
	target := req.http.Request.Header.Peek("X-Amz-Target")
	contentType := req.http.Request.Header.ContentType()
	jsonType := bytes.HasPrefix(contentType, []byte("application/x-amz-json"))
	// Some Query clients send a target too, usually with another prefix. The body has not been read yet.
	formType := bytes.HasPrefix(contentType, []byte("application/x-www-form-urlencoded"))
	jsonTarget := target != nil && !formType
	json := jsonType || jsonTarget || bytes.HasPrefix(target, []byte(targetPrefix))
	req.setFormat(json)
	if req.http.Request.Header.Peek(awswire.DeliveryHeader) != nil {
		req.skipBody()
		return "", fail(faultAccessDenied, "The broker is not an endpoint for SNS subscriptions.")
	}
	if !json && req.isPublicURL() {
		req.skipBody()
		req.identify()
		return req.callSNS(true)
	}
	assumedTrust := req.http.Request.Header.Peek(awswire.BridgeHeader)
	if assumedTrust != nil {
		req.http.Response.Header.Set(awswire.BridgeHeader, awswire.BridgeUnknown)
	}
	if name, err := req.authenticate(); err != nil {
		return name, err
	}
	if req.isStateCall() {
		if err := req.checkScope(serviceSQS); err != nil {
			return unauthenticated, err
		}
		return req.acceptStateCall()
	}
	if json && !jsonType && req.hasActionParameter() {
		json = false
		req.setFormat(json)
	}
	service := serviceSQS
	if !json {
		service = req.queryService()
	}
	switch err := req.checkScope(service); {
	case err != nil:
		return unauthenticated, err
	case service == serviceSNS:
		return req.callSNS(false)
	case service == serviceSTS:
		return req.callSTS()
	case json:
		return req.dispatchJSON(target, assumedTrust)
	}
	return req.dispatchQuery()
}

// setFormat chooses the format of the response, for a request in either the JSON or the Query protocol.
func (req *request) setFormat(json bool) {
	req.response.wrapped = !json && prefersJSON(req.http.Request.Header.Peek("Accept"))
	req.response.xml = !json && !req.response.wrapped
	req.response.localStack = req.response.wrapped && isPeekPath(req.http.Path())
}

// hasActionParameter reports whether the URL or the form names an action. A JSON body can contain any text, and curl
// labels it as a form.
func (req *request) hasActionParameter() bool {
	return !bytes.HasPrefix(bytes.TrimSpace(req.body), []byte("{")) && req.queryValue("Action") != nil
}

func (req *request) dispatchJSON(target, assumedTrust []byte) (string, error) {
	name, ok := bytes.CutPrefix(target, []byte(targetPrefix))
	a, known := req.server.actions[string(name)]
	if !ok || !known || !req.http.IsPost() {
		return "", notValidHere(string(name))
	}
	if isPeekPath(req.http.Path()) {
		a = peekAction(a)
		query := req.http.QueryArgs()
		req.params.showInvisible = query.Peek("ShowInvisible")
		req.params.showDelayed = query.Peek("ShowDelayed")
	}
	if err := decodeJSON(req.body, &req.arena, &req.params); err != nil {
		return a.name, err
	}
	if assumedTrust != nil {
		if err := req.recognizeBridge(assumedTrust); err != nil {
			return a.name, err
		}
	}
	return a.name, req.run(a)
}

func (req *request) dispatchQuery() (string, error) {
	if !req.http.IsPost() && !req.http.IsGet() && !req.http.IsHead() {
		return "", req.noAction()
	}
	name, err := req.decodeQuery()
	if err != nil {
		return "", err
	}
	if req.http.IsHead() && string(name) != "ListQueues" {
		// Health checks send ListQueues with "wget --spider". Allow nothing else: a HEAD response has no body, so a
		// ReceiveMessage would lease messages that the client never sees.
		return "", req.noAction()
	}

	path := req.http.Path()
	if name == nil && isPeekPath(path) {
		name = text(peekedAction)
	}
	if name == nil {
		return "", req.noAction()
	}
	a, known := req.server.actions[string(name)]
	if !known {
		return "", notValidHere(string(name))
	}

	readOnly := strings.HasPrefix(a.name, "Get") || strings.HasPrefix(a.name, "List")
	if isPeekPath(path) {
		readOnly = readOnly || a.name == peekedAction
		a = peekAction(a)
		path = path[len(peekPath):]
	}
	if original := req.http.URI().PathOriginal(); bytes.ContainsAny(original, "%.") {
		path = bytes.TrimPrefix(original, []byte(peekPath)) // queueName decodes it, after it has found the name
	}

	if req.mayBeEmbedded() && !readOnly {
		return a.name, fail(faultAccessDenied, textCrossSite)
	}
	if a.service && isQueuePath(path) {
		return a.name, notValidHere(a.name)
	}
	if req.params.queueURL == nil && len(path) > 1 {
		req.params.queueURL = text(path)
	}
	return a.name, req.run(a)
}

// run runs an action. The decoded parameters can be much larger than the body, and a long poll keeps them for up to 20
// seconds, so the connection pays for them in the meantime.
func (req *request) run(a action) error {
	req.action = a.name
	p := &req.params
	account := req.reservation.Account
	items := len(p.entries) + len(p.attributes) + len(p.tags) + len(p.one.attributes) + len(p.one.system)
	for i := range p.entries {
		items += len(p.entries[i].attributes) + len(p.entries[i].system)
	}
	names := len(p.names) + len(p.messageNames) + len(p.tagKeys) + len(p.accounts) + len(p.grants)
	size := req.arena.allocated + items*int(unsafe.Sizeof(entry{})) + names*int(unsafe.Sizeof(text{}))
	if size > connBytes {
		account.Add(size)
		defer account.Add(-size)
	}
	return a.run(req)
}

// prefersJSON reports whether an Accept header lists JSON before XML. A wildcard such as */* counts as XML.
func prefersJSON(accept []byte) bool {
	for kind := range bytes.SplitSeq(accept, []byte{','}) {
		kind, _, _ = bytes.Cut(kind, []byte{';'})
		switch string(bytes.ToLower(bytes.TrimSpace(kind))) {
		case contentWrapped:
			return true
		case contentXML, "application/xml", "text/*", "application/*", "*/*":
			return false
		}
	}
	return false
}

// decodeQuery decodes the parameters from both the URL and the body.
func (req *request) decodeQuery() (text, error) {
	name, err := decodeQuery(req.http.URI().QueryString(), &req.arena, &req.params, nil)
	if err == nil {
		name, err = decodeQuery(req.body, &req.arena, &req.params, name)
	}
	switch {
	case errors.Is(err, awswire.ErrQuerySyntax):
		return nil, fail(faultMalformedQuery, "The request is malformed: %v.", err)
	case err != nil:
		return nil, fail(faultMalformed, "The request is malformed: %v.", err)
	}
	req.params.sortQuery()
	return name, nil
}

// noAction returns the error for a request without an action. A GET without an action is typically a queue URL opened
// in a browser. As on AWS, such a request gets status 404 and an XML body, regardless of its Accept header.
func (req *request) noAction() error {
	if req.http.IsPost() {
		return fail(faultMissingAction, "The request is missing an action or a required parameter.")
	}
	req.response.xml = true
	req.response.wrapped = false
	return &failure{fault: faultUnknownPath, message: "The request does not specify an action."}
}

func notValidHere(action string) error {
	return fail(faultUnknownAction, "The action %s is not valid for this endpoint.", action)
}
