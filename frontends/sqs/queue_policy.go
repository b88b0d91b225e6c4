package sqs

import (
	"fmt"
	"maps"
	"slices"

	"github.com/leasemq/broker/core"
)

// AllowDeadLetter reports whether the source queue may use dlq as its dead-letter queue, according to dlq's
// RedriveAllowPolicy. It implements [plugins.QueuePolicy].
func (p *Plugin) AllowDeadLetter(dlq *core.QueueConfig, source string) bool {
	return allowsDeadLetter(dlq, p.config.arn(source))
}

// SetAttributes implements [plugins.QueuePolicy]. It replaces these SQS-specific attributes in cfg:
//   - Policy and RedriveAllowPolicy
//   - KmsMasterKeyId, KmsDataKeyReusePeriodSeconds and SqsManagedSseEnabled
//   - FifoThroughputLimit, for FIFO queues
//
// The values are validated as in SetQueueAttributes. On failure, cfg is unchanged and the error wraps
// [core.ErrInvalidConfig].
//
// The broker does not enforce the Policy attribute, so SetAttributes rejects a policy that has a Deny statement.
// Unlike the SQS API, it does so even without access keys. Otherwise, a reload that adds keys would invalidate the
// queues that the configuration declares.
func (p *Plugin) SetAttributes(cfg *core.QueueConfig, attributes map[string]string) error {
	next := *cfg
	next.Attributes = nil
	var sse encryption
	for _, name := range slices.Sorted(maps.Keys(attributes)) {
		value := attributes[name]
		var err error
		switch name {
		case attrRedriveAllow:
			err = setRedriveAllow(&next, value, "")
		case attrPolicy, attrKMSKey, attrKMSReuse, attrManagedEncryption:
			err = setStoredAttribute(&next, name, value)
		case attrThroughput:
			err = setFIFOAttribute(&next, name, value, true)
		default:
			err = unknownAttribute(name)
			if slices.Contains(attributeList(), name) {
				err = fmt.Errorf("the attribute %s is read-only or must be set through its dedicated queue setting", name)
			}
		}
		if err != nil {
			return fmt.Errorf("%w: %w", core.ErrInvalidConfig, err)
		}
		sse.record(name, value)
	}
	if err := reconcile(&next, sse); err != nil {
		return fmt.Errorf("%w: %w", core.ErrInvalidConfig, err)
	}
	if err := checkNoDeny(attributes[attrPolicy]); err != nil {
		return fmt.Errorf("%w: %w", core.ErrInvalidConfig, err)
	}
	*cfg = next
	return nil
}
