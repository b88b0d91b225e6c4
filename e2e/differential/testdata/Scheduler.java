import jakarta.jms.*;
import java.io.*;
import java.net.Socket;
import java.nio.charset.StandardCharsets;
import java.nio.file.*;
import java.util.*;
import java.util.concurrent.*;
import org.apache.activemq.ActiveMQConnectionFactory;
import org.apache.activemq.command.ActiveMQMessage;
import org.apache.qpid.jms.JmsConnectionFactory;
import org.apache.qpid.jms.message.JmsMessage;
import org.apache.qpid.jms.provider.amqp.message.AmqpJmsMessageFacade;

/**
 * Runs the scenarios of scheduler.txt against one broker. The arguments are that file, a regular expression that selects
 * scenarios, and the broker's OpenWire, STOMP and AMQP addresses.
 *
 * For each scenario and protocol, it prints both names and the result, separated by tabs. The standard error gets every
 * message in full.
 */
public class Scheduler {
    static final List<String> PROTOCOLS = List.of("openwire", "stomp", "amqp");
    static final String MANAGEMENT = "/topic/ActiveMQ.Scheduler.Management";
    static final String REPLIES = "/temp-queue/replies";
    static final long PATIENCE_MS = 15_000; // how long to wait for an expected message
    static final long SILENCE_MS = 1_500; // how long to wait before concluding that no message is coming
    static final long TICK_MS = 4_000; // the precision of reported times, which must tolerate a busy machine
    static final long EARLY_MS = 600; // ActiveMQ rounds the time of a send down to half a second

    public static void main(String[] args) throws Exception {
        List<Scenario> together = new ArrayList<>();
        String[] blocks = Files.readString(Path.of(args[0])).split("\n== ");
        for (String block : Arrays.copyOfRange(blocks, 1, blocks.length)) {
            List<String> lines = block.lines().filter(line -> !line.isBlank() && !line.startsWith("#")).toList();
            List<String> title = List.of(lines.getFirst().split(" "));
            for (String protocol : PROTOCOLS) {
                boolean applies = title.contains(protocol) || Collections.disjoint(title, PROTOCOLS);
                if (!applies || !title.getFirst().matches(args[1])) {
                    continue;
                }
                String address = args[2 + PROTOCOLS.indexOf(protocol)];
                var scenario = new Scenario(title.getFirst(), protocol, address, lines.subList(1, lines.size()));
                if (title.contains("alone")) {
                    scenario.run();
                } else {
                    together.add(scenario);
                }
            }
        }
        try (var pool = Executors.newCachedThreadPool()) {
            for (Scenario scenario : together) {
                pool.execute(scenario);
                Thread.sleep(150); // a burst of logins would distort the times
            }
        }
        System.exit(0);
    }

    /** A received message. Its headers have their STOMP names on every protocol. */
    record Received(String body, Map<String, Object> headers, long time) {}

    static class Scenario implements Runnable {
        final String name, protocol, address, tag;
        final List<String> steps;
        final List<String> results = new ArrayList<>();
        final Map<String, String> labels = new HashMap<>(); // short names for IDs
        final Map<String, String> variables = new HashMap<>();
        final BlockingQueue<Received> inbox = new LinkedBlockingQueue<>();
        final BlockingQueue<Received> replies = new LinkedBlockingQueue<>();
        Client client;
        Received last;
        long start; // of the first send
        int sent, otherIDs;

        Scenario(String name, String protocol, String address, List<String> steps) {
            this.name = name;
            this.protocol = protocol;
            this.address = address;
            this.steps = steps;
            tag = name + "-" + protocol;
        }

        @Override
        public void run() {
            String current = "connect";
            try (Client c = protocol.equals("stomp") ? new STOMPClient(address) : new JMSClient(protocol, address)) {
                client = c;
                client.subscribe(REPLIES, m -> {
                    if (tag.equals(m.headers().get("scenario"))) { // BROWSE also returns other scenarios' jobs
                        replies.add(m);
                    }
                });
                for (String step : steps) {
                    List<String> words = List.of(step.replace("NAME", tag).split(" "));
                    current = words.getFirst();
                    step(current, words.subList(1, words.size()));
                }
            } catch (Exception e) {
                trace(current + " failed: " + e);
                results.add(current + " failed");
            }
            System.out.println(name + "\t" + protocol + "\t" + (results.isEmpty() ? "accepted" : String.join("; ", results)));
        }

        void step(String command, List<String> args) throws Exception {
            switch (command) {
                case "subscribe" -> client.subscribe(args.getFirst(), inbox::add);
                case "begin" -> client.begin();
                case "commit", "rollback" -> client.end(command.equals("commit"));
                case "sleep" -> Thread.sleep(Long.parseLong(args.getFirst()));
                case "avoid-minute" -> {
                    long left = 60_000 - System.currentTimeMillis() % 60_000;
                    Thread.sleep(left < 10_000 || left > 58_000 ? (left + 2_000) % 60_000 : 0);
                }
                case "send" -> send(args.get(0), args.get(1), headers(args.subList(2, args.size())));
                case "forward" -> {
                    var headers = new LinkedHashMap<>(last.headers());
                    headers.keySet().retainAll(last.headers().keySet().stream().filter(Scenario::concernsScheduler).toList());
                    headers.putAll(headers(args.subList(1, args.size())));
                    send(args.getFirst(), last.body(), headers);
                }
                case "request" -> {
                    var headers = headers(args.subList(1, args.size()));
                    headers.put("AMQ_SCHEDULER_ACTION", args.getFirst());
                    if (args.getFirst().equals("BROWSE")) {
                        headers.putIfAbsent("reply-to", REPLIES);
                    }
                    client.send(MANAGEMENT, "", headers);
                }
                case "read" -> read(inbox, PATIENCE_MS, args);
                case "await" -> read(inbox, 60_000 + PATIENCE_MS, args);
                case "first" -> {
                    last = inbox.poll(PATIENCE_MS, TimeUnit.MILLISECONDS);
                    results.add(last == null ? "nothing" : describe(last, args));
                }
                case "replies" -> read(replies, PATIENCE_MS, args);
                default -> throw new Error("unknown step " + command);
            }
        }

        void send(String destination, String body, Map<String, Object> headers) throws Exception {
            if (start == 0) {
                start = System.currentTimeMillis();
            }
            headers.put("scenario", tag);
            String id = client.send(destination, body, headers);
            sent++;
            trace("sent " + body + " as " + id);
            if (id != null) {
                labels.put(id, "sent" + sent);
                variables.put("$sent" + sent, id);
            }
        }

        Map<String, Object> headers(List<String> words) {
            Map<String, Object> headers = new LinkedHashMap<>();
            for (String word : words) {
                String[] pair = word.split(":", 2);
                headers.put(pair[0], value(pair[0], pair[1]));
            }
            return headers;
        }

        Object value(String header, String text) {
            if (text.startsWith("'")) {
                return value(header, text.substring(1, text.length() - 1)).toString();
            } else if (text.startsWith("$now+")) {
                return System.currentTimeMillis() + Long.parseLong(text.substring(5));
            } else if (text.startsWith("$")) {
                return Objects.requireNonNull(variables.get(text), text);
            } else if (!text.matches("-?\\d+")) {
                return text.replace('_', ' ');
            } else if (header.toLowerCase().endsWith("repeat")) {
                return Integer.valueOf(text);
            }
            return Long.valueOf(text);
        }

        /** Waits for the expected number of messages, and then a little longer in case more arrive. */
        void read(BlockingQueue<Received> queue, long patience, List<String> args) throws InterruptedException {
            int expected = Integer.parseInt(args.getFirst());
            List<String> messages = new ArrayList<>();
            for (Received m; messages.size() < 50; last = m) {
                m = queue.poll(messages.size() < expected ? patience : SILENCE_MS, TimeUnit.MILLISECONDS);
                if (m == null) {
                    break;
                }
                messages.add(describe(m, args.subList(1, args.size())));
                patience = PATIENCE_MS;
            }
            results.add(messages.isEmpty() ? "nothing" : String.join(", ", messages));
        }

        String describe(Received m, List<String> names) {
            trace("at +" + (m.time() - start) + " ms, second " + m.time() % 60_000 / 1000.0 + ": " + m.body() + " " + m.headers());
            variables.put("$id", String.valueOf(m.headers().get("message-id")));
            variables.put("$job", String.valueOf(m.headers().get("scheduledJobId")));
            var text = new StringBuilder(m.body());
            for (String name : names) {
                switch (name) {
                    case "after" -> text.append(" after:" + seconds(m.time() - start));
                    case "second" -> text.append(" second:" + seconds(m.time()) % 60);
                    case "lives" -> text.append(" lives:" + seconds(Long.parseLong(m.headers().get("expires").toString()) - start));
                    case "job" -> text.append(m.headers().containsKey("scheduledJobId") ? " job" : "");
                    case "instructions" -> m.headers().forEach((header, value) -> {
                        if (concernsScheduler(header) && !header.equals("scheduledJobId")) {
                            text.append(" " + header + (header.toLowerCase().endsWith("time") ? "" : ":" + value));
                        }
                    });
                    default -> text.append(m.headers().containsKey(name) ? " " + name + ":" + label(m.headers().get(name)) : "");
                }
            }
            return text.toString().replace(tag, "NAME");
        }

        static long seconds(long ms) {
            return (ms + EARLY_MS) / TICK_MS * TICK_MS / 1000;
        }

        String label(Object value) {
            String text = value.toString();
            boolean isID = text.startsWith("ID:") || text.matches("[-0-9a-f]{36}");
            return isID ? labels.computeIfAbsent(text, _ -> "id" + ++otherIDs) : text;
        }

        static boolean concernsScheduler(String header) {
            return header.matches("_?AMQ_SCHED.*|ACTION_.*|x-opt-delivery-.*|x-delay|scheduledJobId");
        }

        void trace(String text) {
            System.err.println(tag + ": " + text);
        }
    }

    interface Client extends AutoCloseable {
        void subscribe(String destination, java.util.function.Consumer<Received> listener) throws Exception;

        /** Returns the message's ID, or null if the protocol does not tell it to the sender. */
        String send(String destination, String body, Map<String, Object> headers) throws Exception;

        void begin() throws Exception;

        void end(boolean commit) throws Exception;
    }

    /** ActiveMQ's client for OpenWire, or Qpid JMS for AMQP. */
    static class JMSClient implements Client {
        final Connection connection;
        final Session plain;
        final TemporaryQueue temporary;
        final Map<Session, MessageProducer> producers = new HashMap<>();
        Session sending;

        JMSClient(String protocol, String address) throws JMSException {
            ConnectionFactory factory = protocol.equals("amqp")
                    ? new JmsConnectionFactory("amqp://" + address + "?jms.validatePropertyNames=false&jms.forceSyncSend=true")
                    : new ActiveMQConnectionFactory("tcp://" + address + "?jms.watchTopicAdvisories=false&jms.alwaysSyncSend=true");
            connection = factory.createConnection();
            connection.start();
            sending = plain = connection.createSession(false, Session.AUTO_ACKNOWLEDGE);
            temporary = plain.createTemporaryQueue();
        }

        Destination destination(String text) throws JMSException {
            if (text.equals(REPLIES)) {
                return temporary;
            }
            String name = text.substring("/queue/".length());
            return text.startsWith("/topic/") ? plain.createTopic(name) : plain.createQueue(name);
        }

        @Override
        public void subscribe(String destination, java.util.function.Consumer<Received> listener) throws JMSException {
            Session session = connection.createSession(false, Session.AUTO_ACKNOWLEDGE);
            session.createConsumer(destination(destination)).setMessageListener(m -> {
                try {
                    listener.accept(new Received(m instanceof TextMessage t ? t.getText() : "?", headers(m), System.currentTimeMillis()));
                } catch (JMSException e) {
                    throw new RuntimeException(e);
                }
            });
        }

        static String name(Destination destination) throws JMSException {
            return switch (destination) {
                case jakarta.jms.Queue queue -> "/queue/" + queue.getQueueName();
                case Topic topic -> "/topic/" + topic.getTopicName();
                case null, default -> null;
            };
        }

        static Map<String, Object> headers(Message m) throws JMSException {
            Map<String, Object> headers = new TreeMap<>();
            for (Enumeration<?> names = m.getPropertyNames(); names.hasMoreElements(); ) {
                String name = (String) names.nextElement();
                // An application that reads the count as it has set it fails if the broker has widened it.
                headers.put(name, name.equals("AMQ_SCHEDULED_REPEAT") ? (Object) m.getIntProperty(name) : m.getObjectProperty(name));
            }
            headers.put("message-id", m.getJMSMessageID());
            headers.put("correlation-id", m.getJMSCorrelationID());
            headers.put("type", m.getJMSType());
            headers.put("persistent", m.getJMSDeliveryMode() == DeliveryMode.PERSISTENT);
            headers.put("priority", m.getJMSPriority());
            headers.put("timestamp", m.getJMSTimestamp());
            headers.put("expires", m.getJMSExpiration());
            headers.put("destination", name(m.getJMSDestination()));
            headers.put("reply-to", name(m.getJMSReplyTo()));
            if (m instanceof ActiveMQMessage openWire) {
                headers.put("original-destination", name(openWire.getOriginalDestination()));
            } else {
                var facade = (AmqpJmsMessageFacade) ((JmsMessage) m).getFacade();
                facade.filterTracingAnnotations(headers::put);
            }
            headers.values().removeIf(Objects::isNull);
            return headers;
        }

        @Override
        public String send(String destination, String body, Map<String, Object> headers) throws JMSException {
            if (!producers.containsKey(sending)) {
                producers.put(sending, sending.createProducer(null));
            }
            MessageProducer producer = producers.get(sending);
            Message m = sending.createTextMessage(body);
            long ttl = 0;
            int priority = Message.DEFAULT_PRIORITY;
            int mode = DeliveryMode.PERSISTENT;
            for (var header : headers.entrySet()) {
                Object value = header.getValue();
                switch (header.getKey()) {
                    case "ttl" -> ttl = (Long) value;
                    case "priority" -> priority = ((Long) value).intValue();
                    case "persistent" -> mode = value.equals("true") ? DeliveryMode.PERSISTENT : DeliveryMode.NON_PERSISTENT;
                    case "correlation-id" -> m.setJMSCorrelationID((String) value);
                    case "type" -> m.setJMSType((String) value);
                    case "reply-to" -> m.setJMSReplyTo(destination((String) value));
                    case "deliveryDelay" -> producer.setDeliveryDelay((Long) value);
                    case String name when name.startsWith("x-opt-") -> ((JmsMessage) m).getFacade().setTracingAnnotation(name, value);
                    case String name -> m.setObjectProperty(name, value);
                }
            }
            producer.send(destination(destination), m, mode, priority, ttl);
            if (headers.containsKey("deliveryDelay")) {
                producer.setDeliveryDelay(0);
            }
            return m.getJMSMessageID();
        }

        @Override
        public void begin() throws JMSException {
            sending = connection.createSession(true, Session.SESSION_TRANSACTED);
        }

        @Override
        public void end(boolean commit) throws JMSException {
            if (commit) {
                sending.commit();
            } else {
                sending.rollback();
            }
            sending = plain;
        }

        @Override
        public void close() throws JMSException {
            connection.close();
        }
    }

    /** A STOMP 1.2 client that waits for a receipt after every frame. */
    static class STOMPClient implements Client {
        final Socket socket;
        final BlockingQueue<String> failures = new LinkedBlockingQueue<>(); // "" for each frame that succeeded
        final Map<Object, java.util.function.Consumer<Received>> listeners = new ConcurrentHashMap<>();
        boolean inTransaction;

        STOMPClient(String address) throws Exception {
            socket = new Socket(address.split(":")[0], Integer.parseInt(address.split(":")[1]));
            socket.setTcpNoDelay(true);
            var frames = new Scanner(socket.getInputStream(), StandardCharsets.UTF_8).useDelimiter("\0");
            Thread.ofPlatform().daemon().start(() -> {
                frames.forEachRemaining(this::dispatch);
                failures.add("closed");
            });
            call("CONNECT", Map.of("accept-version", "1.2", "host", "/"), "");
        }

        void dispatch(String frame) {
            String[] parts = frame.stripLeading().split("\n\n", 2);
            List<String> lines = List.of(parts[0].split("\n"));
            Map<String, Object> headers = new TreeMap<>();
            for (String line : lines.subList(1, lines.size())) {
                String[] pair = line.split(":", 2);
                headers.putIfAbsent(pair[0], pair[1].replace("\\c", ":"));
            }
            headers.putIfAbsent("persistent", "false");
            switch (lines.getFirst()) {
                case "MESSAGE" -> listeners.get(headers.get("subscription")).accept(new Received(parts[1], headers, System.currentTimeMillis()));
                case "ERROR" -> failures.add(headers.get("message") + ": " + parts[1].lines().findFirst().orElse(""));
                case "CONNECTED", "RECEIPT" -> failures.add("");
                default -> {} // the line break after the last frame
            }
        }

        void call(String command, Map<String, Object> headers, String body) throws Exception {
            var frame = new StringBuilder(command + (command.equals("CONNECT") ? "\n" : "\nreceipt:r\n"));
            headers.forEach((name, value) -> frame.append(name + ":" + value.toString().replace(":", "\\c") + "\n"));
            socket.getOutputStream().write((frame + "\n" + body + "\0").getBytes(StandardCharsets.UTF_8));
            String failure = failures.poll(PATIENCE_MS, TimeUnit.MILLISECONDS);
            if (!"".equals(failure)) {
                throw new IOException(Objects.requireNonNullElse(failure, "no response"));
            }
        }

        @Override
        public void subscribe(String destination, java.util.function.Consumer<Received> listener) throws Exception {
            String id = "s" + listeners.size();
            listeners.put(id, listener);
            call("SUBSCRIBE", Map.of("id", id, "destination", destination), "");
        }

        @Override
        public String send(String destination, String body, Map<String, Object> headers) throws Exception {
            headers.put("destination", destination);
            headers.putIfAbsent("persistent", "true");
            if (headers.remove("ttl") instanceof Long ttl) {
                headers.put("expires", System.currentTimeMillis() + ttl);
            }
            if (inTransaction) {
                headers.put("transaction", "t");
            }
            call("SEND", headers, body);
            return null;
        }

        @Override
        public void begin() throws Exception {
            call("BEGIN", Map.of("transaction", "t"), "");
            inTransaction = true;
        }

        @Override
        public void end(boolean commit) throws Exception {
            call(commit ? "COMMIT" : "ABORT", Map.of("transaction", "t"), "");
            inTransaction = false;
        }

        @Override
        public void close() throws IOException {
            socket.close();
        }
    }
}
