package core

import "github.com/leasemq/broker/core/settings"

// ChargeNone is settings.ChargeNone.
const ChargeNone = settings.ChargeNone

// ChargeSubscription is settings.ChargeSubscription.
const ChargeSubscription = settings.ChargeSubscription

// DeadLetterName is settings.DeadLetterName.
var DeadLetterName = settings.DeadLetterName

// DedupGroup is settings.DedupGroup.
const DedupGroup = settings.DedupGroup

// DedupQueue is settings.DedupQueue.
const DedupQueue = settings.DedupQueue

// DefaultQueueConfig is settings.DefaultQueueConfig.
var DefaultQueueConfig = settings.DefaultQueueConfig

// DeliveryRecordsSync is settings.DeliveryRecordsSync.
const DeliveryRecordsSync = settings.DeliveryRecordsSync

// InheritedSetting is settings.InheritedSetting.
type InheritedSetting = settings.InheritedSetting

// KindFIFO is settings.KindFIFO.
const KindFIFO = settings.KindFIFO

// KindMemory is settings.KindMemory.
const KindMemory = settings.KindMemory

// KindPriority is settings.KindPriority.
const KindPriority = settings.KindPriority

// KindStandard is settings.KindStandard.
const KindStandard = settings.KindStandard

// Overflow is settings.Overflow.
type Overflow = settings.Overflow

// OverflowClose is settings.OverflowClose.
const OverflowClose = settings.OverflowClose

// OverflowDropOldest is settings.OverflowDropOldest.
const OverflowDropOldest = settings.OverflowDropOldest

// OverflowReject is settings.OverflowReject.
const OverflowReject = settings.OverflowReject

// Placement is settings.Placement.
type Placement = settings.Placement

// Policies is settings.Policies.
type Policies = settings.Policies

// PolicyTarget is settings.PolicyTarget.
type PolicyTarget = settings.PolicyTarget

// Provenance is settings.Provenance.
type Provenance = settings.Provenance

// QueueConfig is settings.QueueConfig.
type QueueConfig = settings.QueueConfig

// QueueKind is settings.QueueKind.
type QueueKind = settings.QueueKind

// QueuePlaceholder is settings.QueuePlaceholder.
const QueuePlaceholder = settings.QueuePlaceholder

// Redelivery is settings.Redelivery.
type Redelivery = settings.Redelivery

// RetentionImmediate is settings.RetentionImmediate.
const RetentionImmediate = settings.RetentionImmediate

// Routes is settings.Routes.
type Routes = settings.Routes

// ShardSet is settings.ShardSet.
type ShardSet = settings.ShardSet
