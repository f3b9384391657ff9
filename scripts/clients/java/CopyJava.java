// A copier: Apache's own Java client; see scripts/clients/copy_rule.py.
//
//   java -cp 'CLASSES:LIB/*' CopyJava BOOTSTRAP INPUT OUTPUT GROUP TRANSACTIONAL_ID

import java.time.Duration;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.Random;
import org.apache.kafka.clients.consumer.ConsumerRecords;
import org.apache.kafka.clients.consumer.KafkaConsumer;
import org.apache.kafka.clients.consumer.OffsetAndMetadata;
import org.apache.kafka.clients.producer.KafkaProducer;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.common.KafkaException;
import org.apache.kafka.common.TopicPartition;
import org.apache.kafka.common.errors.AuthorizationException;
import org.apache.kafka.common.errors.InvalidProducerEpochException;
import org.apache.kafka.common.errors.OutOfOrderSequenceException;
import org.apache.kafka.common.errors.ProducerFencedException;
import org.apache.kafka.common.serialization.StringDeserializer;
import org.apache.kafka.common.serialization.StringSerializer;

public class CopyJava {
    static final int BATCH = 50, ABORT_ONE_IN = 6;
    static volatile boolean stopping;
    static String name, target;
    static KafkaConsumer<String, String> consumer;
    static KafkaProducer<String, String> producer;

    static void say(String what, Object error) {
        System.out.println("     " + name + ": " + what + " " + error);
    }

    static void rewind() {
        var committed = consumer.committed(consumer.assignment());
        for (var partition : consumer.assignment()) {
            var at = committed.get(partition);
            consumer.seek(partition, at == null ? 0 : at.offset());
        }
    }

    static void copy(ConsumerRecords<String, String> records, boolean aborts) {
        producer.beginTransaction();
        Map<TopicPartition, OffsetAndMetadata> offsets = new HashMap<>();
        for (var record : records) {
            producer.send(new ProducerRecord<>(target, record.key(), record.value()));
            offsets.put(new TopicPartition(record.topic(), record.partition()), new OffsetAndMetadata(record.offset() + 1));
        }
        if (aborts) {
            producer.flush(); // otherwise few records would be written before the abort
            producer.abortTransaction();
            rewind();
            return;
        }
        try {
            producer.sendOffsetsToTransaction(offsets, consumer.groupMetadata());
            producer.commitTransaction();
        } catch (ProducerFencedException | InvalidProducerEpochException | OutOfOrderSequenceException | AuthorizationException fatal) {
            throw fatal;
        } catch (KafkaException error) {
            say("aborted", error);
            producer.abortTransaction();
            rewind();
        }
    }

    public static void main(String[] arguments) throws Exception {
        var bootstrap = arguments[0];
        target = arguments[2];
        name = arguments[4];
        var reading = new Thread(() -> {
            try {
                System.in.readAllBytes();
            } catch (Exception error) {
                say("input", error);
            }
            stopping = true;
        });
        reading.setDaemon(true);
        reading.start();
        consumer = new KafkaConsumer<>(
            Map.of(
                "bootstrap.servers", bootstrap,
                "group.id", arguments[3],
                "enable.auto.commit", false,
                "auto.offset.reset", "earliest",
                "isolation.level", "read_committed",
                "max.poll.records", BATCH,
                "session.timeout.ms", 6000,
                "heartbeat.interval.ms", 500,
                "reconnect.backoff.max.ms", 500),
            new StringDeserializer(),
            new StringDeserializer());
        producer = new KafkaProducer<>(
            Map.of(
                "bootstrap.servers", bootstrap,
                "transactional.id", name,
                "transaction.timeout.ms", 10_000,
                "linger.ms", 1,
                "request.timeout.ms", 5_000,
                "max.block.ms", 30_000,
                "reconnect.backoff.max.ms", 500),
            new StringSerializer(),
            new StringSerializer());
        var random = new Random();
        consumer.subscribe(List.of(arguments[1]));
        try {
            producer.initTransactions();
            while (!stopping) {
                var records = consumer.poll(Duration.ofMillis(200));
                if (!records.isEmpty()) copy(records, random.nextInt(ABORT_ONE_IN) == 0);
            }
        } catch (KafkaException error) {
            say("a new producer is needed", error);
            System.exit(1);
        }
        consumer.close();
        producer.close();
    }
}
