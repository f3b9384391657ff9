// A member of a share group with Apache's Java client; see share_member.py.
//
//   java -cp 'CLASSES:LIB/*' ShareJava BOOTSTRAP TOPIC GROUP

import java.io.IOException;
import java.time.Duration;
import java.time.Instant;
import java.util.ArrayList;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import org.apache.kafka.clients.consumer.AcknowledgeType;
import org.apache.kafka.clients.consumer.ConsumerRecord;
import org.apache.kafka.clients.consumer.KafkaShareConsumer;
import org.apache.kafka.common.serialization.StringDeserializer;

public class ShareJava {
    static final long RENEW_MS = 3000;
    static volatile boolean running = true;

    static void report(String event, ConsumerRecord<String, String> record) {
        var now = Instant.now();
        System.out.printf("%s %d %d %d %d%n", event, record.partition(), record.offset(), record.deliveryCount().get(),
            now.getEpochSecond() * 1_000_000_000L + now.getNano());
    }

    public static void main(String[] args) throws Exception {
        var stopper = new Thread(() -> {
            try {
                System.in.readAllBytes();
            } catch (IOException ended) {
                // The same as its end.
            }
            running = false;
        });
        stopper.setDaemon(true);
        stopper.start();
        Map<String, Object> settings = Map.of("bootstrap.servers", args[0], "group.id", args[2],
            "share.acknowledgement.mode", "explicit", "share.acquire.mode", "record_limit", "max.poll.records", 20,
            "fetch.max.wait.ms", 200);
        // A renewed record comes again with each poll. By offset: when its renewals end.
        var renewing = new HashMap<Long, Long>();
        try (var consumer = new KafkaShareConsumer<>(settings, new StringDeserializer(), new StringDeserializer())) {
            consumer.subscribe(List.of(args[1]));
            while (running) {
                var accepted = new ArrayList<ConsumerRecord<String, String>>();
                for (var record : consumer.poll(Duration.ofMillis(200))) {
                    var order = record.value();
                    boolean isFirst = record.deliveryCount().get() == 1;
                    if (!isFirst || !renewing.containsKey(record.offset())) report("got", record);
                    if (order.equals("crash") && isFirst) Runtime.getRuntime().halt(9);
                    long now = System.currentTimeMillis();
                    if (order.equals("renew") && now < renewing.computeIfAbsent(record.offset(), offset -> now + RENEW_MS)) {
                        Thread.sleep(300);
                        consumer.acknowledge(record, AcknowledgeType.RENEW);
                    } else if (order.equals("release") || order.equals("release-once") && isFirst) {
                        consumer.acknowledge(record, AcknowledgeType.RELEASE);
                    } else if (order.equals("reject")) {
                        consumer.acknowledge(record, AcknowledgeType.REJECT);
                    } else {
                        consumer.acknowledge(record, AcknowledgeType.ACCEPT);
                        accepted.add(record);
                    }
                }
                consumer.commitSync(Duration.ofSeconds(20)).forEach((partition, error) -> {
                    for (var record : accepted) {
                        if (error.isEmpty() && record.partition() == partition.partition()) report("confirmed", record);
                    }
                });
            }
        }
    }
}
