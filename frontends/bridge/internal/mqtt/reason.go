package mqtt

import (
	"errors"
	"fmt"
	"strings"

	"github.com/eclipse/paho.golang/packets"
	packets311 "github.com/eclipse/paho.mqtt.golang/packets"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/frontends/bridge/internal/driver"
)

// firstFailure is the lowest reason code that reports an error (MQTT 5, section 2.4).
const firstFailure = 0x80

// reason describes a reason code, and the text that the remote may have sent with it.
func reason(code byte, text string) string {
	names := []string{ // from firstFailure on
		"unspecified error",
		"malformed packet",
		"protocol error",
		"implementation specific error",
		"unsupported protocol version",
		"client identifier not valid",
		"bad user name or password",
		"not authorized",
		"server unavailable",
		"server busy",
		"banned",
		"server shutting down",
		"bad authentication method",
		"keep alive timeout",
		"session taken over",
		"topic filter invalid",
		"topic name invalid",
		"packet identifier in use",
		"packet identifier not found",
		"receive maximum exceeded",
		"topic alias invalid",
		"packet too large",
		"message rate too high",
		"quota exceeded",
		"administrative action",
		"payload format invalid",
		"retain not supported",
		"QoS not supported",
		"use another server",
		"server moved",
		"shared subscriptions not supported",
		"connection rate exceeded",
		"maximum connect time",
		"subscription identifiers not supported",
		"wildcard subscriptions not supported",
	}
	description := fmt.Sprintf("reason code %#x", code)
	if i := int(code) - firstFailure; i >= 0 && i < len(names) {
		description = fmt.Sprintf("%s (%s)", names[i], description)
	}
	if text != "" {
		description += fmt.Sprintf(": %.500q", text)
	}
	return description
}

// connackReason returns the reason code of MQTT 5 for a return code of MQTT 3.1.1.
func connackReason(code byte) byte {
	switch code {
	case packets311.ErrRefusedBadProtocolVersion:
		return packets.ConnackUnsupportedProtocolVersion
	case packets311.ErrRefusedIDRejected:
		return packets.ConnackInvalidClientID
	case packets311.ErrRefusedServerUnavailable:
		return packets.ConnackServerUnavailable
	case packets311.ErrRefusedBadUsernameOrPassword:
		return packets.ConnackBadUsernameOrPassword
	case packets311.ErrRefusedNotAuthorised:
		return packets.ConnackNotAuthorized
	}
	return code
}

// result classifies the response to a PUBLISH.
func result(response *packets.ControlPacket) error {
	const tooLarge = 0x95 // Mosquitto sends it for message_size_limit
	ack, ok := response.Content.(*packets.Puback)
	if !ok {
		return errors.New("the remote responded to a message with another packet than PUBACK")
	}
	if ack.ReasonCode < firstFailure {
		return nil
	}
	code := ack.ReasonCode
	text := reason(ack.ReasonCode, ack.Properties.ReasonString)
	// LeaseMQ uses this code for all limits, including permanent ones such as the message size.
	if code == packets.PubackQuotaExceeded &&
		(strings.Contains(text, core.ErrTooLarge.Error()) || strings.Contains(text, core.ErrInvalidArgument.Error())) {
		code = tooLarge
	}
	switch code {
	case packets.PubackNotAuthorized, packets.PubackQuotaExceeded:
		return driver.Refused("%s", text)
	case packets.PubackTopicNameInvalid, packets.PubackPayloadFormatInvalid, tooLarge,
		packets.PubackImplementationSpecificError: // the packet is valid, but the remote declines it
		return driver.Poison("%s", text)
	default:
		return fmt.Errorf("the remote refused the message: %s", text)
	}
}
