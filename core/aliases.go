package core

import (
	"github.com/leasemq/broker/core/claim"
	"github.com/leasemq/broker/core/event"
	"github.com/leasemq/broker/core/repair"
	"github.com/leasemq/broker/core/settings"
)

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

// Claim is claim.Claim.
type Claim = claim.Claim

// ClaimHolder is claim.Holder.
type ClaimHolder = claim.Holder

// ClaimKey is claim.Key.
type ClaimKey = claim.Key

// ClaimSession is claim.Session.
type ClaimSession = claim.Session

// ErrClaimed is claim.ErrClaimed.
var ErrClaimed = claim.ErrClaimed

// ErrNoClaim is claim.ErrNoClaim.
var ErrNoClaim = claim.ErrNoClaim

// Repair is repair.Repair.
var Repair = repair.Repair

// RepairedQueue is repair.Queue.
type RepairedQueue = repair.Queue

// Event is event.Event.
type Event = event.Event

// EventConnected is event.Connected.
const EventConnected = event.Connected

// EventConsumerStarted is event.ConsumerStarted.
const EventConsumerStarted = event.ConsumerStarted

// EventConsumerStopped is event.ConsumerStopped.
const EventConsumerStopped = event.ConsumerStopped

// EventDeadLettered is event.DeadLettered.
const EventDeadLettered = event.DeadLettered

// EventDisconnected is event.Disconnected.
const EventDisconnected = event.Disconnected

// EventExpired is event.Expired.
const EventExpired = event.Expired

// EventNoConsumer is event.NoConsumer.
const EventNoConsumer = event.NoConsumer

// EventQueueCreated is event.QueueCreated.
const EventQueueCreated = event.QueueCreated

// EventQueueDeleted is event.QueueDeleted.
const EventQueueDeleted = event.QueueDeleted

// EventQueueFull is event.QueueFull.
const EventQueueFull = event.QueueFull

// EventSlowConsumer is event.SlowConsumer.
const EventSlowConsumer = event.SlowConsumer

// Observer is event.Observer.
type Observer = event.Observer

// Peer is event.Peer.
type Peer = event.Peer
