package activemq

import (
	"cmp"
	"fmt"
	"regexp"
	"slices"
	"strings"

	"github.com/leasemq/broker/cmd/cli/internal/notes"
)

// position is a line of a document.
type position struct {
	doc  *document
	file string
	line int
}

// String formats the position as FILE:LINE.
func (p position) String() string { return fmt.Sprintf("%s:%d", p.file, p.line) }

func (p position) note(kind notes.Kind, format string, args ...any) {
	note := notes.Note{File: p.file, Line: p.line, Kind: kind, Text: fmt.Sprintf(format, args...)}
	p.doc.notes = appendNew(p.doc.notes, note)
}

// fail records an error. The conversion continues, to find the other errors.
func (p position) fail(format string, args ...any) {
	err := fmt.Errorf("%v: %s", p, fmt.Sprintf(format, args...))
	if !slices.ContainsFunc(p.doc.errs, func(other error) bool { return other.Error() == err.Error() }) {
		p.doc.errs = append(p.doc.errs, err)
	}
}

func (d *document) sortedNotes() []notes.Note {
	slices.SortStableFunc(d.notes, func(a, b notes.Note) int {
		return cmp.Or(cmp.Compare(a.File, b.File), cmp.Compare(a.Line, b.Line))
	})
	return d.notes
}

const mayRestrictAccess = "%s cannot be converted, and may restrict access: " +
	"remove it from a copy of the file, and set up its replacement by hand"

// label names the element, and its class or ID.
func (e *element) label() string {
	return strings.TrimSpace(e.name + " " + cmp.Or(e.raw("class"), e.raw("id"), e.raw("bean"), e.raw("name")))
}

// omit reports an element together with its contents.
func (e *element) omit(kind notes.Kind, reason string) {
	var inner []string
	e.walk(func(c *element) {
		if c.name != e.name {
			inner = appendNew(inner, strings.TrimSpace(c.name+" "+c.raw("class")))
		}
	})
	label := e.label()
	if len(inner) > 0 {
		label += " (with " + strings.Join(inner, ", ") + ")"
	}
	e.note(kind, "%s: %s", label, reason)
	e.skip()
}

// omitUnresolved omits a connector if the placeholders in its uri cannot be replaced, and reports whether it has done so.
func (e *element) omitUnresolved() bool {
	_, err := e.doc.properties.expand(e.raw("uri"))
	if err != nil {
		e.omit(notes.NotSupported, "it is LEFT OUT: "+err.Error())
	}
	return err != nil
}

// reportUnused reports the unused parts of a used element.
func (e *element) reportUnused() {
	for _, a := range e.attributes {
		if a.used {
			continue
		}
		r, known := explain(a.name, e.name+"."+a.name, a.name+"="+a.value)
		mayRestrict := !known && concernsSecurity(a.name)
		if e.guarded || mayRestrict {
			a.fail(mayRestrictAccess, a.name+" of "+e.name)
		} else {
			a.note(r.kind, "%s of %s: %s", a.name, e.name, r.reason)
		}
	}
	for _, c := range e.children {
		c.guarded = c.guarded || e.guarded
		if c.used {
			c.reportUnused()
			continue
		}
		r, known := explain(c.name, c.raw("class"))
		suspect := c.name == "property" && concernsSecurity(c.raw("name"))
		c.walk(func(inner *element) { suspect = suspect || concernsSecurity(inner.name) })
		// A definition outside the broker has no effect unless the broker refers to it.
		mayRestrict := !known && suspect && e.name != "beans"
		if c.guarded || mayRestrict {
			c.fail(mayRestrictAccess, c.label())
		} else {
			c.omit(r.kind, r.reason)
		}
	}
}

var securityNamePattern = regexp.MustCompile(`(?i)auth|secur|jaas|plugin|(allow|deny|white|black)list|^parent$`)

func concernsSecurity(name string) bool {
	return securityNamePattern.MatchString(name)
}

// reportPlugins reports the unused plugins that are known not to restrict access. Any other becomes an error.
func reportPlugins(plugins *element) {
	if plugins == nil {
		return
	}
	for _, p := range plugins.children {
		name := p.name
		if class := p.raw("class"); strings.HasPrefix(class, "org.apache.activemq.") {
			name = class[strings.LastIndexByte(class, '.')+1:]
		}
		if r, known := explain("plugins." + name); known {
			p.omit(r.kind, r.reason)
		} else if !p.used {
			p.guarded = true
		}
	}
}

// explanation says why some elements, attributes or URI options are left out. Each name is NAME, PARENT.NAME or NAME=VALUE.
type explanation struct {
	kind   notes.Kind
	reason string
	names  string
}

// explain returns the first explanation for any of the names.
func explain(names ...string) (r explanation, known bool) {
	for _, r := range explanations {
		for listed := range strings.FieldsSeq(r.names) {
			if slices.ContainsFunc(names, func(name string) bool { return strings.EqualFold(name, listed) }) {
				return r, true
			}
		}
	}
	return explanation{kind: notes.NotSupported, reason: "LeaseMQ has no equivalent"}, false
}

var explanations = []explanation{
	{notes.NotSupported, "expired messages are always removed, even without a consumer", "expireMessagesPeriod=0"},
	{notes.NotSupported, "local consumers always come first", "decreaseNetworkConsumerPriority=false"},
	{notes.NotSupported, "a topic link also forwards for durable subscribers that are offline", "dynamicOnly=true"},
	{notes.NotSupported, "a browser sees the whole queue", "maxBrowsePageSize"},
	{notes.NotSupported, "damaged data is never skipped; see docs/operate/recovery.md", "ignoreMissingJournalfiles=true"},
	{
		notes.NotSupported,
		"it neither blocks producers nor limits a backlog; see the queue setting max_size",
		"memoryLimit",
	},
	{notes.NotNeeded, "LeaseMQ always behaves like this", `producerFlowControl=false sendFailIfNoSpace=true useConsumerPriority=true
			deleteAllMessagesOnStartup=false selectorAware=false useVirtualTopics=true useAuthenticatedPrincipalForJMSXUserID
			useQueueForQueueMessages=true useQueueForTopicMessages=true sendToDlqIfMaxRetriesExceeded=true fallbackToDeadLetter=true
			useCollisionAvoidance=false roundRobinDispatchPolicy oldestMessageEvictionStrategy noSubscriptionRecoveryPolicy
			updateClusterClientsOnRemove=true destinationPerDurableSubscriber=true populateUserNameInMBeans networkTTL=1
			enableStatistics plugins.statisticsBrokerPlugin`},
	{notes.NotNeeded, "it is only a label", "name brokerName brokerId useLocalHostBrokerName description"},
	{notes.NotNeeded, "it controls the Java process", `start startAsync useShutdownHook useLoggingForShutdownErrors restartAllowed depends-on
			destroyApplicationContextOnStop org.apache.activemq.hooks.SpringContextHook systemExitOnShutdown taskRunnerFactory
			dedicatedTaskRunner networkConnectorStartAsync ioExceptionHandler io.fabric8.insight.log.log4j.Log4jLogQuery
			org.fusesource.insight.log.log4j.Log4jLogQuery`},
	{
		notes.NotNeeded,
		"use the console, the REST API, metrics or Jolokia reads instead of JMX",
		"useJmx managementContext",
	},
	{notes.NotNeeded, "LeaseMQ keeps scheduled messages in its store", "schedulerDirectory jobSchedulerUsage"},
	{
		notes.NotNeeded,
		"LeaseMQ keeps its own data in storage.dir; drain ActiveMQ's messages with a bridge",
		"dataDirectory directory tmpDataDirectory",
	},
	{notes.NotNeeded, "it limits a cache of ActiveMQ; LeaseMQ derives its caches from node.memory_limit", `memoryUsage tempUsage
			cursorMemoryHighWaterMark splitSystemUsageForProducersConsumers`},
	{notes.NotNeeded, "it tunes ActiveMQ's dispatching", `pendingQueuePolicy pendingSubscriberPolicy pendingDurableSubscriberPolicy useCache
			maxPageSize maxExpirePageSize expireMessagesPeriod optimizedDispatch lazyDispatch enableAudit maxAuditDepth
			maxProducersToAudit reduceMemoryFootprint offlineDurableSubscriberTaskSchedule schedulePeriodForDestinationPurge
			cacheTempDestinations concurrentSend dispatchAsync`},
	{notes.NotNeeded, "it tunes ActiveMQ's store", `journalMaxFileLength journalMaxWriteBatchSize indexCacheSize indexWriteBatchSize
			enableIndexWriteAsync checkpointInterval cleanupInterval cleanupPeriod preallocationStrategy preallocationScope
			concurrentStoreAndDispatchQueues concurrentStoreAndDispatchTopics checksumJournalFiles checkForCorruptJournalFiles
			ignoreMissingJournalfiles filteredPersistenceAdapters createTablesOnStartup statements adapter createTransactionStore`},
	{
		notes.NotNeeded,
		"LeaseMQ has its own timing for a failover",
		"lockKeepAlivePeriod lockAcquireSleepInterval failIfLocked=false",
	},
	{notes.NotNeeded, "it tunes ActiveMQ's connections", `closeAsync socketBufferSize ioBufferSize tcpNoDelay keepAlive useKeepAlive soTimeout
			soWriteTimeout tightEncodingEnabled cacheEnabled maxInactivityDurationInitalDelay enableStatusMonitor daemon
			initialReconnectDelay maxReconnectDelay useExponentialBackOff monitorConnectionSplits`},
	{notes.NotNeeded, "messages are always converted between protocols", "transformer"},
	{notes.NotNeeded, "bridges prefer local consumers, honor selectors and can move messages back", `decreaseNetworkConsumerPriority
			conduitSubscriptions dynamicOnly networkBridgeFilterFactory suppressDuplicateQueueSubscriptions suppressDuplicateTopicSubscriptions`},
	{
		notes.NotNeeded,
		"advisory.enabled publishes this for all destinations",
		"advisoryForSlowConsumers advisoryWhenFull",
	},
	{notes.NotNeeded, `run "broker reload" after a change`, "plugins.runtimeConfigurationPlugin"},
	{
		notes.NotSupported,
		"a send to a full queue or store fails at once instead of blocking",
		"producerFlowControl sendFailIfNoSpace sendFailIfNoSpaceAfterTimeout",
	},
	{notes.NotSupported, "Java key stores cannot be read; export them to PEM files for the tls settings, and any crlPath for client_crl_file", "sslContext"},
	{notes.NotSupported, "TLS listeners always use Go's default cipher suites", "enabledCipherSuites"},
	{notes.NotSupported, "the listener asks for no certificate; see client_cert, client_crl_file and identity under listeners", "wantClientAuth"},
	{notes.NotSupported, "there is no multicast discovery; list the brokers in the clients' URLs", "discoveryUri"},
	{notes.NotSupported, "demand travels one hop, so connect every pair of brokers", "networkTTL messageTTL consumerTTL"},
	{
		notes.NotSupported,
		"a consumer queue gets all messages of its topic; see selector in topics.bindings",
		"selectorAware plugins.virtualSelectorCacheBrokerPlugin",
	},
	{notes.NotSupported, "see ack_timeout, which applies to all destinations", "slowConsumerStrategy"},
	{notes.NotSupported, "failed messages are kept in a dead-letter queue; give it a retention to discard them", `sendToDlqIfMaxRetriesExceeded
			fallbackToDeadLetter plugins.discardingDLQBrokerPlugin`},
	{notes.NotSupported, "messages survive a restart; see storage.in_memory", "deleteAllMessagesOnStartup"},
	{notes.NotSupported, "the result is a single broker that stores its messages in storage.dir", `persistenceAdapter persistenceFactory levelDB
			replicatedLevelDB amqPersistenceAdapter kahaPersistenceAdapter journaledJDBC`},
	{notes.NotSupported, "a new subscriber receives only the topic's retained message", `alwaysRetroactive lastImageSubscriptionRecoveryPolicy
			timedSubscriptionRecoveryPolicy fixedSizedSubscriptionRecoveryPolicy fixedCountSubscriptionRecoveryPolicy`},
	{notes.NotSupported, "dead letters always go to a queue", "useQueueForQueueMessages useQueueForTopicMessages"},
	{
		notes.NotSupported,
		"LeaseMQ runs no Java code; run routes and beans in a client application",
		"bean camelContext jmsBridgeConnectors",
	},
	{
		notes.NotSupported,
		"messages keep the sender's timestamp and expiry; see the queue setting retention",
		"plugins.timeStampingBrokerPlugin",
	},
	{notes.NotSupported, "LeaseMQ has no such plugin", `plugins.loggingBrokerPlugin plugins.traceBrokerPathPlugin plugins.connectionDotFilePlugin
			plugins.destinationDotFilePlugin plugins.multicastTraceBrokerPlugin plugins.udpTraceBrokerPlugin plugins.forcePersistencyModeBrokerPlugin`},
}
