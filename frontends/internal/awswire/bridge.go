package awswire

// BridgeHeader names the HTTP header with which two LeaseMQ brokers recognize each other. Its value is a message.Trust, or
// BridgeUnknown. In a request, it is the trust for which the bridge has encoded its messages. In the response, it is the
// actual trust.
const BridgeHeader = "X-Leasemq-Carry-1"

// BridgeUnknown is the value of BridgeHeader from a bridge that assumes no trust, or from a broker that has not
// authenticated the request.
const BridgeUnknown = "unknown"

// LabelAttribute names the system attribute that holds a message's label, if the request has BridgeHeader. The body of a
// message with the label message.CarriedLabel is in base64.
const LabelAttribute = "LeaseMQLabel"
