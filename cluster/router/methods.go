package router

import (
	"github.com/leasemq/broker/core"
)

// This file lists every method and event that crosses a link. Shards may run different versions, so a number must never
// be changed or reused. A new method can take any free number up to 255, and newHandlers must register its handler.
// Field names are sent too; testdata/link.txt lists them, and TestLinkFormatIsStable fails if one changes.

// Methods for messages and transactions. Any shard serves them.
const (
	helloMethod   method[hello, hello]                  = 1 // the first call on a link
	publishMethod method[publishCall, []core.Published] = 2
	receiveMethod method[receiveCall, []delivery]       = 3
	settleMethod  method[settleCall, []settlementError] = 4
	commitMethod  method[commitCall, core.TxResult]     = 24
	// Its response shows that earlier calls have been dispatched.
	barrierMethod         method[none, none]       = 25
	importProducersMethod method[movedQueue, none] = 26
	exportProducersMethod method[exportCall, page] = 27
	awaitStoreMethod      method[int, none]        = 28  // see Options.AwaitStore
	forgetChainMethod     method[uint64, none]     = 165 // no more calls of a broken chain will arrive
)

// Methods for the state of consumers. Any shard serves them.
const (
	cancelWatchMethod   method[uint64, none]                 = 5
	releaseOwnerMethod  method[releaseCall, none]            = 6
	closeConsumerMethod method[uint64, none]                 = 7
	closeGroupMethod    method[closeGroupCall, none]         = 8
	attachMethod        method[attachCall, int]              = 160 // returns the queue's prefetch setting
	pauseMethod         method[uint64, none]                 = 161
	setPrefetchMethod   method[prefetchCall, none]           = 162
	detachMethod        method[uint64, bool]                 = 163 // returns the result of core.Attachment.Close
	subscribersMethod   method[string, core.SubscriberCount] = 164
)

// Methods for monitoring, and for operations on a whole partition. Any shard serves them.
const (
	reportMethod       method[none, report]                 = 176
	statsMethod        method[queueRef, core.QueueStats]    = 179
	preparePurgeMethod method[queueRef, purgeCall]          = 180
	purgeMethod        method[purgeCall, none]              = 181
	searchMethod       method[searchCall, searchResult]     = 182
	runMoveMethod      method[runMoveCall, core.MoveTask]   = 186
	queueReportsMethod method[[]string, []core.QueueReport] = 200
	digestsMethod      method[none, map[string]string]      = 201
	confirmMethod      method[confirmCall, []string]        = 202
	demandMethod       method[string, []core.Demand]        = 203
)

// confirmCall holds the arguments of [Router.Confirm].
type confirmCall struct {
	Apply   bool
	Preview string
}

// Methods that the home shard calls to copy the catalog and the announced claims to another shard.
const (
	inventoryMethod         method[string, inventory]    = 9
	copyMethod              method[copyCall, copyResult] = 10
	catalogCurrentMethod    method[none, none]           = 122 // the shard has every catalog entry; see discardHold
	announceMethod          method[announcement, none]   = 120
	directoryCompleteMethod method[none, none]           = 121

	conflictsMethod method[conflictsCall, map[string]queueID] = 123 // see Router.checkConflicts
)

// Methods for queues, move tasks and shards. Only the home shard serves them, except that any shard can describe its copy
// of a queue.
const (
	lookUpMethod     method[string, lookUpResult]            = 32
	declareMethod    method[declareCall, declareResult]      = 33
	settingsMethod   method[string, []byte]                  = 34
	configureMethod  method[configureCall, configureResult]  = 35
	deleteMethod     method[string, none]                    = 36
	describeMethod   method[describeCall, core.Queue]        = 37
	queuesMethod     method[pageCall, []string]              = 38
	adoptMethod      method[adoptCall, none]                 = 39
	addShardMethod   method[int, none]                       = 40
	drainMethod      method[int, none]                       = 177
	retireMethod     method[none, none]                      = 178
	startMoveMethod  method[core.MoveOptions, core.MoveTask] = 183
	cancelMoveMethod method[cancelMoveCall, int64]           = 184
	moveTasksMethod  method[pageCall, []core.MoveTask]       = 185

	checkConflictsMethod method[none, none] = 124
)

// Methods for topics, memory queues and records. Only the home shard serves them.
const (
	publishTopicMethod   method[core.TopicPublish, []core.TopicResult] = 41
	declareMemoryMethod  method[declareMemoryCall, core.Queue]         = 42
	bindMethod           method[core.Binding, none]                    = 43
	unbindMethod         method[core.Binding, none]                    = 44
	bindingsMethod       method[pageCall, []core.Binding]              = 45
	resumeBindingsMethod method[string, none]                          = 46
	retainedMethod       method[pageCall, page]                        = 47
	isRetainedMethod     method[isRetainedCall, bool]                  = 48
	recordMethod         method[string, page]                          = 49
	recordsMethod        method[pageCall, page]                        = 50
	serviceMethod        method[serviceCall, [][]byte]                 = 51
)

// Methods for claims. Only the home shard serves them.
const (
	acquireMethod           method[claimCall, none]   = 112
	reserveMethod           method[claimCall, none]   = 113
	releaseClaimMethod      method[claimCall, none]   = 114
	closeClaimsMethod       method[uint64, none]      = 115
	listClaimsMethod        method[string, []string]  = 116
	challengeMethod         method[challenge, bool]   = 117
	challengeResponseMethod method[holderReply, none] = 118
)

// Events that a shard sends to the routers that call it. Their numbers are independent of those of methods.
const (
	wakeEvent     event[uint64] = 1 // a watch has fired; carries the watch's ID
	overflowEvent event[string] = 2 // a memory queue has overflowed; carries the queue's name
	evictedEvent  event[uint64] = 3 // a session has used too much memory; carries the session's ID
	leaveEvent    event[none]   = 4 // the caller must open a new link; see Router.Leave and identity.edit
	stampEvent    event[stamp]  = 5 // the shard has a new stamp
	// Carries a challenge for a claim's holder; the reply is challengeResponseMethod.
	challengeEvent event[challenge] = 112
)
