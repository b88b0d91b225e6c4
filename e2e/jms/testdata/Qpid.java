import javax.jms.ConnectionFactory;

/** Creates Qpid JMS objects by reflection, so that a program for both protocols also compiles without that library. */
class Qpid {
    static boolean handles(String url) {
        return url.contains("amqp://");
    }

    static ConnectionFactory factory(String url) {
        return (ConnectionFactory) create("JmsConnectionFactory", url);
    }

    static Object create(String className, String argument) {
        try {
            return Class.forName("org.apache.qpid.jms." + className).getConstructor(String.class).newInstance(argument);
        } catch (ReflectiveOperationException e) {
            throw new IllegalStateException(e);
        }
    }
}
