package sqs

// moveParams holds the parameters of the message move task actions.
type moveParams struct {
	source      text    // SourceArn
	destination text    // DestinationArn
	handle      text    // TaskHandle
	rate        integer // MaxNumberOfMessagesPerSecond
}

// moveParam decodes a parameter of a move task action, such as SourceArn, into p. It returns false if the JSON key is
// not such a parameter.
func (s *scanner) moveParam(key string, p *moveParams) (known bool, err error) {
	switch key {
	case "SourceArn":
		p.source, err = s.str()
	case "DestinationArn":
		p.destination, err = s.str()
	case "TaskHandle":
		p.handle, err = s.str()
	case "MaxNumberOfMessagesPerSecond":
		p.rate, err = s.integer()
	default:
		return false, nil
	}
	return true, err
}

// set stores a move task parameter, such as SourceArn, from a Query request. It returns false for any other parameter
// name.
func (p *moveParams) set(name string, value text) bool {
	switch name {
	case "SourceArn":
		p.source = value
	case "DestinationArn":
		p.destination = value
	case "TaskHandle":
		p.handle = value
	case "MaxNumberOfMessagesPerSecond":
		p.rate = parseInteger(value)
	default:
		return false
	}
	return true
}
