package example;

import io.awspring.cloud.sns.annotation.endpoint.NotificationMessageMapping;
import io.awspring.cloud.sns.annotation.endpoint.NotificationSubscriptionMapping;
import io.awspring.cloud.sns.annotation.handlers.NotificationMessage;
import io.awspring.cloud.sns.annotation.handlers.NotificationSubject;
import io.awspring.cloud.sns.core.SnsNotification;
import io.awspring.cloud.sns.core.SnsTemplate;
import io.awspring.cloud.sns.handlers.NotificationStatus;
import io.awspring.cloud.sqs.annotation.SnsNotificationMessage;
import io.awspring.cloud.sqs.annotation.SnsNotificationSubject;
import io.awspring.cloud.sqs.annotation.SqsListener;
import java.util.HashSet;
import java.util.List;
import java.util.Map;
import java.util.Set;
import java.util.concurrent.BlockingQueue;
import java.util.concurrent.LinkedBlockingQueue;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.atomic.AtomicBoolean;
import org.springframework.boot.SpringApplication;
import org.springframework.boot.autoconfigure.SpringBootApplication;
import org.springframework.context.ApplicationContext;
import org.springframework.messaging.handler.annotation.Header;
import org.springframework.web.bind.annotation.RequestMapping;
import org.springframework.web.bind.annotation.RestController;
import software.amazon.awssdk.services.sns.SnsClient;

/** A Spring Boot application that publishes with SnsTemplate, and receives through two queues and an HTTP endpoint. */
@SpringBootApplication
@RestController
@RequestMapping("/orders")
public class SpringCloudAWS {
    public record Order(String city, int total) {}

    private static final BlockingQueue<String> events = new LinkedBlockingQueue<>();
    private static final AtomicBoolean confirmed = new AtomicBoolean();

    @SqsListener("shipping")
    void unwrapped(@SnsNotificationMessage Order order, @SnsNotificationSubject String subject) {
        events.add("queue " + subject + " " + order);
    }

    @SqsListener("ledger.fifo")
    void raw(String entry, @Header("account") String account) {
        events.add("fifo " + account + " " + entry);
    }

    @NotificationSubscriptionMapping
    void confirm(NotificationStatus status) {
        status.confirmSubscription();
        if (!confirmed.getAndSet(true)) { // The restart can repeat the request.
            events.add("confirmed");
        }
    }

    @NotificationMessageMapping
    void posted(@NotificationSubject String subject, @NotificationMessage Order order) {
        events.add("http " + subject + " " + order);
    }

    public static void main(String[] args) {
        try {
            run(SpringApplication.run(SpringCloudAWS.class,
                    "--spring.cloud.aws.endpoint=" + System.getenv("AWS_ENDPOINT_URL"),
                    // The verifier accepts only certificates from Amazon's hosts.
                    "--spring.cloud.aws.sns.verification=false",
                    "--server.address=127.0.0.1", "--server.port=0", "--spring.main.banner-mode=off", "--logging.level.root=warn"));
        } catch (Throwable e) {
            e.printStackTrace();
            Runtime.getRuntime().halt(1);
        }
        Runtime.getRuntime().halt(0); // A normal exit waits for the listeners' long polls.
    }

    private static void run(ApplicationContext context) throws Exception {
        SnsClient sns = context.getBean(SnsClient.class);
        SnsTemplate template = context.getBean(SnsTemplate.class);
        String queues = "arn:aws:sqs:us-east-1:000000000000:"; // The listeners have created them.
        String orders = sns.createTopic(r -> r.name("orders")).topicArn();
        String url = "http://127.0.0.1:" + context.getEnvironment().getProperty("local.server.port") + "/orders";
        sns.subscribe(r -> r.topicArn(orders).protocol("sqs").endpoint(queues + "shipping"));
        sns.subscribe(r -> r.topicArn(orders).protocol("http").endpoint(url));
        expect("confirmed");
        System.out.println("interrupt"); // The test restarts the broker, and the listeners must resume.
        System.in.read();
        if (!template.topicExists(orders) || template.topicExists(orders + "-missing")) {
            throw new AssertionError("topicExists is wrong");
        }
        template.sendNotification("orders", new Order("Bern", 3), "New");
        expect("queue New Order[city=Bern, total=3]", "http New Order[city=Bern, total=3]");

        String ledger = sns.createTopic(r -> r.name("ledger.fifo").attributes(Map.of("FifoTopic", "true"))).topicArn();
        sns.subscribe(r -> r.topicArn(ledger).protocol("sqs").endpoint(queues + "ledger.fifo").attributes(Map.of("RawMessageDelivery", "true")));
        for (String entry : List.of("a", "a", "b")) {
            template.sendNotification("ledger.fifo", SnsNotification.builder(entry).groupId("g").deduplicationId(entry).header("account", "7").build());
        }
        expect("fifo 7 a");
        expect("fifo 7 b");
    }

    /** Waits for the next events, which may arrive in any order. */
    private static void expect(String... want) throws InterruptedException {
        Set<String> got = new HashSet<>();
        for (int i = 0; i < want.length; i++) {
            got.add(events.poll(2, TimeUnit.MINUTES));
        }
        if (!got.equals(new HashSet<>(List.of(want)))) {
            throw new AssertionError("got " + got + ", want " + List.of(want));
        }
        System.out.println(got);
    }
}
