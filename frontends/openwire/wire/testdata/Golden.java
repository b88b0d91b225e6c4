// Prints golden.txt: frames that ActiveMQ's own marshaller produces. Each line has a name, a version and a frame in hex.
// With activemq-client 5.18.7 and its dependencies in the directory lib, run:
//
//     java -cp 'lib/*' Golden.java > golden.txt
import java.util.*;
import org.apache.activemq.command.*;
import org.apache.activemq.openwire.*;
import org.apache.activemq.util.*;

public class Golden {
    static final String TEXT = "a\0\u00e9\u20ac\ud83d\ude00";
    static final ConnectionId CONNECTION = new ConnectionId("ID:host-1:1");
    static final SessionId SESSION = new SessionId(CONNECTION, 2);
    static final ConsumerId CONSUMER = new ConsumerId(SESSION, 3);
    static final ProducerId PRODUCER = new ProducerId(SESSION, 4);
    static final TransactionId TRANSACTION = new LocalTransactionId(CONNECTION, 5);
    static final ActiveMQQueue QUEUE = new ActiveMQQueue("orders");
    static final BrokerId[] PATH = {new BrokerId("a"), new BrokerId("b")};
    static final Throwable ERROR = new javax.jms.JMSException("failed");

    // Calls the setters that the pairs of property names and values specify.
    static <T> T set(T o, Object... pairs) throws Exception {
        next:
        for (int i = 0; i < pairs.length; i += 2) {
            for (var m : o.getClass().getMethods()) {
                if (m.getName().equals("set" + pairs[i]) && m.getParameterCount() == 1
                        && (m.getParameterTypes()[0].isPrimitive() || m.getParameterTypes()[0].isInstance(pairs[i + 1]))) {
                    m.invoke(o, pairs[i + 1]);
                    continue next;
                }
            }
            throw new IllegalArgumentException("no setter for " + pairs[i]);
        }
        return o;
    }

    static void print(String name, int version, Object o) throws Exception {
        var format = new OpenWireFormat(version); // loose encoding, without the cache or stack traces
        ByteSequence b = format.marshal(o);
        System.out.println(name + " " + version + " " + HexFormat.of().formatHex(b.data, b.offset, b.offset + b.length));
    }

    // Prints the command for every version. Then prints it once for each flag, with only that flag set.
    static void emit(String name, Command c, String... flags) throws Exception {
        for (String flag : flags) set(c, flag, false);
        for (int version = 9; version <= 12; version++) print(name, version, c);
        for (String flag : flags) {
            print(name + "+" + flag, 12, set(c, flag, true));
            set(c, flag, false);
        }
    }

    static MessageId id(long sequence) throws Exception {
        return set(new MessageId(PRODUCER, sequence), "BrokerSequenceId", sequence + 100);
    }

    static ActiveMQTextMessage text() throws Exception {
        var m = set(new ActiveMQTextMessage(), "ProducerId", PRODUCER, "Destination", QUEUE, "TransactionId", TRANSACTION,
            "OriginalDestination", new ActiveMQTopic("prices"), "MessageId", id(6), "GroupID", "group", "GroupSequence", 7,
            "CorrelationId", TEXT, "Expiration", 8L, "Priority", (byte) 9, "ReplyTo", new ActiveMQTempQueue("ID:host-1:1:1"),
            "Timestamp", 10L, "Type", "type", "TargetConsumerId", CONSUMER, "RedeliveryCounter", 11, "UserID", "ann",
            "BrokerInTime", 12L, "BrokerOutTime", 13L, "Text", TEXT);
        m.setIntProperty("n", 14);
        return m;
    }

    public static void main(String[] args) throws Exception {
        emit("WireFormatInfo", set(new WireFormatInfo(), "Version", 12, "MaxInactivityDuration", 1L,
            "MaxInactivityDurationInitalDelay", 2L, "MaxFrameSize", 3L, "ProviderName", "name", "ProviderVersion", "version",
            "CacheSize", 1024, "TightEncodingEnabled", true, "StackTraceEnabled", true, "TcpNoDelayEnabled", true));
        emit("BrokerInfo", set(new BrokerInfo(), "BrokerId", new BrokerId("id"), "BrokerURL", "url", "BrokerName", "name"),
            "FaultTolerantConfiguration", "NetworkConnection");
        emit("BridgeBrokerInfo", set(new BrokerInfo(), "PeerBrokerInfos", new BrokerInfo[] {new BrokerInfo()},
            "BrokerName", "name", "DuplexConnection", true, "NetworkProperties", "a=b"));
        emit("ConnectionInfo", set(new ConnectionInfo(CONNECTION), "ClientId", "client", "Password", "secret", "UserName", "ann",
            "ClientIp", "ip"), "Manageable", "ClientMaster", "FaultTolerant", "FailoverReconnect");
        emit("SessionInfo", set(new SessionInfo(SESSION), "CommandId", 77), "ResponseRequired");
        emit("ConsumerInfo", set(new ConsumerInfo(CONSUMER), "Destination", QUEUE, "PrefetchSize", 1,
            "MaximumPendingMessageLimit", 2, "Selector", "n > 1", "ClientId", "client", "SubscriptionName", "durable",
            "Priority", (byte) -3), "Browser", "DispatchAsync", "NoLocal", "Exclusive", "Retroactive", "NetworkSubscription",
            "OptimizedAcknowledge", "NoRangeAcks");
        var bridged = set(new ConsumerInfo(CONSUMER), "BrokerPath", PATH, "NetworkSubscription", true,
            "AdditionalPredicate", new NetworkBridgeFilter(null, PATH[0], 1, 2));
        bridged.addNetworkConsumerId(CONSUMER);
        emit("BridgeConsumerInfo", bridged);
        emit("ProducerInfo", set(new ProducerInfo(PRODUCER), "Destination", QUEUE, "WindowSize", 1), "DispatchAsync");
        emit("TransactionInfo", new TransactionInfo(CONNECTION, TRANSACTION, TransactionInfo.ROLLBACK));
        emit("XATransactionInfo", new TransactionInfo(CONNECTION, set(new XATransactionId(), "FormatId", 1,
            "GlobalTransactionId", new byte[] {1}, "BranchQualifier", new byte[] {2}), TransactionInfo.PREPARE));
        var removal = set(new DestinationInfo(CONNECTION, DestinationInfo.REMOVE_OPERATION_TYPE,
            new ActiveMQTempTopic("ID:host-1:1:2")), "Timeout", 1L);
        emit("DestinationInfo", removal);
        emit("RemoveSubscriptionInfo", set(new RemoveSubscriptionInfo(), "ConnectionId", CONNECTION,
            "SubscriptionName", "durable", "ClientId", "client"));
        emit("KeepAliveInfo", new KeepAliveInfo());
        emit("ShutdownInfo", new ShutdownInfo());
        emit("FlushCommand", new FlushCommand());
        for (DataStructure id : List.of(CONNECTION, SESSION, CONSUMER, PRODUCER)) {
            emit("Remove" + id.getClass().getSimpleName(), new RemoveInfo(id));
        }
        emit("ControlCommand", set(new ControlCommand(), "Command", "shutdown"));
        emit("ConnectionError", set(new ConnectionError(), "Exception", ERROR, "ConnectionId", CONNECTION));
        emit("ConsumerControl", set(new ConsumerControl(), "Destination", QUEUE, "ConsumerId", CONSUMER, "Prefetch", 1),
            "Close", "Flush", "Start", "Stop");
        emit("ConnectionControl", set(new ConnectionControl(), "ConnectedBrokers", "a", "ReconnectTo", "b"),
            "Close", "Exit", "FaultTolerant", "Resume", "Suspend", "RebalanceConnection");
        emit("ProducerAck", new ProducerAck(PRODUCER, 1));
        emit("MessagePull", set(new MessagePull(), "ConsumerId", CONSUMER, "Destination", QUEUE, "Timeout", -1L,
            "CorrelationId", "c", "MessageId", set(id(6), "TextView", "view")));
        emit("NullDispatch", set(new MessageDispatch(), "ConsumerId", CONSUMER, "Destination", QUEUE));
        emit("MessageDispatch", set(new MessageDispatch(), "ConsumerId", CONSUMER, "Destination", QUEUE, "Message", text(),
            "RedeliveryCounter", 1));
        emit("MessageAck", set(new MessageAck(), "Destination", QUEUE, "TransactionId", TRANSACTION, "ConsumerId", CONSUMER,
            "AckType", MessageAck.POISON_ACK_TYPE, "FirstMessageId", id(6), "LastMessageId", id(7), "MessageCount", 2,
            "PoisonCause", ERROR));
        emit("TextMessage", text(), "Persistent", "Droppable", "JMSXGroupFirstForConsumer");
        emit("Advisory", set(new ActiveMQMessage(), "DataStructure", removal));
        emit("BytesMessage", set(new ActiveMQBytesMessage(), "Content", new ByteSequence(new byte[] {1, 2})), "Compressed");
        emit("MapMessage", new ActiveMQMapMessage());
        emit("ObjectMessage", new ActiveMQObjectMessage());
        emit("StreamMessage", new ActiveMQStreamMessage());
        emit("BlobMessage", set(new ActiveMQBlobMessage(), "RemoteBlobUrl", "http://host/blob", "MimeType", "text/plain"));
        emit("BridgeMessage", set(new ActiveMQMessage(), "BrokerPath", PATH, "Cluster", PATH, "Arrival", 1L,
            "OriginalTransactionId", TRANSACTION, "UserID", "ann"));
        emit("Response", set(new Response(), "CorrelationId", 1));
        emit("ExceptionResponse", set(new ExceptionResponse(ERROR), "CorrelationId", 1));

        Object[] values = {null, true, (byte) -1, '\u20ac', (short) -2, -3, -4L, 1.5, 2.5f, TEXT, "", new byte[] {1},
            Map.of("k", 1), List.of(1L, "s")};
        var map = new LinkedHashMap<String, Object>();
        for (Object value : values) map.put("p" + map.size(), value);
        var bytes = new java.io.ByteArrayOutputStream();
        MarshallingSupport.marshalPrimitiveMap(map, new java.io.DataOutputStream(bytes));
        System.out.println("Map 12 " + HexFormat.of().formatHex(bytes.toByteArray()));
    }
}
