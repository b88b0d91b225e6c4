package sqs

import (
	"errors"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/core/settings"
	"github.com/leasemq/broker/frontends/internal/awswire"
)

// moveQueue looks up the source or destination queue of a move task by its ARN. Errors name the given request
// parameter, such as SourceArn.
func (req *request) moveQueue(arn text, parameter string) (core.Queue, error) {
	parts := awswire.SplitARN(arn.view())
	wellFormed := len(parts) == 6 && parts[0] == "arn" && parts[2] == "sqs"
	if !wellFormed && !req.server.config.lenient() {
		return core.Queue{}, fail(faultInvalidParameter,
			"You must use this format to specify the %s: arn:<partition>:<service>:<region>:<account-id>:<resource-id>",
			parameter)
	}
	name, ok := req.server.config.parseARN(string(arn))
	if !ok || !req.usable(name) || req.isForeignRegion(arn.view()) {
		return core.Queue{}, noResource(parameter, req.server.endpoint.Mismatch(arn.view()))
	}
	q, err := req.client.Queue(uncancelable(), name)
	if err != nil {
		return q, mapNoQueue(err, parameter)
	}
	return q, req.enforcePolicy(&q, req.action)
}

func noResource(parameter, hint string) error {
	return fail(faultNotFound, "The resource that you specified for the %s parameter doesn't exist.%s", parameter, hint)
}

// mapNoQueue converts core.ErrNoQueue to a ResourceNotFoundException that names the given request parameter, such as
// SourceArn.
func mapNoQueue(err error, parameter string) error {
	if errors.Is(err, core.ErrNoQueue) {
		return noResource(parameter, "")
	}
	return err
}

func startMessageMoveTask(req *request) error {
	const action = "StartMessageMoveTask"
	p := &req.params.move
	if p.source == nil {
		return missing("SourceArn")
	}
	if p.rate.isSet() && (p.rate.n < 1 || p.rate.n > core.MaxMoveRate) {
		return invalidParameter("MaxNumberOfMessagesPerSecond", "You must enter a number that's between 1 and 500.")
	}
	source, err := req.moveQueue(p.source, "SourceArn")
	if err != nil {
		return err
	}
	if err := req.enforcePolicy(&source, "ReceiveMessage"); err != nil {
		return err
	}
	o := core.MoveOptions{Source: source.Name, Rate: int(p.rate.n)}
	// The source of a move task must be a dead-letter queue. Look for a queue that sends its dead letters there.
	//
	// Search with the broker's permissions instead of the user's, because the ACL may hide the queues that use this
	// dead-letter queue. The user learns only whether such a queue exists, not its name.
	sources, err := req.server.broker.Client(core.Principal{Broker: true}).Sources(uncancelable(), source.Name, "", 1)
	if err != nil {
		return err
	}
	if len(sources) == 0 && !req.server.config.lenient() {
		return fail(faultInvalidParameter, "Source queue must be configured as a Dead Letter Queue.")
	}
	if p.destination != nil {
		destination, err := req.moveQueue(p.destination, "DestinationArn")
		if err != nil {
			return err
		}
		if err := req.enforcePolicy(&destination, "SendMessage"); err != nil {
			return err
		}
		if err := req.checkMove(&source, &destination); err != nil {
			return err
		}
		o.Destination = destination.Name
	}
	t, err := req.client.StartMove(uncancelable(), o)
	if err != nil {
		return mapNoQueue(err, "SourceArn")
	}
	req.response.open(action)
	req.response.plainField("TaskHandle", req.moveHandle(&t))
	req.response.close(action, req.id())
	return nil
}

// checkMove validates a move's destination by AWS's rules.
func (req *request) checkMove(source, destination *core.Queue) error {
	switch {
	case source.Name == destination.Name:
		return fail(faultInvalidParameter, "Source queue arn and destination queue arn cannot be the same.")
	case (source.Config.Kind == settings.KindFIFO) != (destination.Config.Kind == settings.KindFIFO) &&
		!req.server.config.lenient():
		return fail(faultInvalidParameter, "The source queue and destination queue must be of the same queue type.")
	}
	return nil
}

func cancelMessageMoveTask(req *request) error {
	const action = "CancelMessageMoveTask"
	if req.params.move.handle == nil {
		return missing("TaskHandle")
	}
	arn, id, err := parseMoveHandle(req.params.move.handle)
	if err != nil {
		return err
	}
	if req.server.endpoint.Mismatch(arn.view()) != "" {
		return noResource("SourceArn", "") // the handle is not from this broker, so no setting would help
	}
	source, err := req.moveQueue(arn, "SourceArn")
	if err != nil {
		return err
	}
	moved, err := req.client.CancelMove(uncancelable(), source.Name, id)
	if err != nil {
		return mapNoQueue(err, "SourceArn")
	}
	req.response.open(action)
	req.response.intField("ApproximateNumberOfMessagesMoved", moved)
	req.response.close(action, req.id())
	return nil
}
