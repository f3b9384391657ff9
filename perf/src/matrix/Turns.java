import java.io.BufferedReader;
import java.io.InputStreamReader;
import java.nio.ByteBuffer;
import java.time.Duration;
import java.util.ArrayList;
import java.util.Arrays;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.SplittableRandom;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.atomic.AtomicReference;
import java.util.concurrent.locks.LockSupport;
import java.util.stream.Collectors;
import org.apache.kafka.clients.consumer.KafkaConsumer;
import org.apache.kafka.clients.producer.KafkaProducer;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.common.TopicPartition;
import org.apache.kafka.common.serialization.ByteArrayDeserializer;
import org.apache.kafka.common.serialization.ByteArraySerializer;

/**
 * The load of `perf matrix`. Each line of input is a turn: NAME=VALUE, separated by tabs. Names with a dot, and acks, are
 * properties of the clients. It prints "begun" and "ended" around the measured records, and then two lines of their
 * latencies in nanoseconds: until acknowledged, and until consumed.
 */
public class Turns {
    /** The producer sends the records that are due once in this time. */
    static final long STEP_NANOS = 1_000_000;
    static final long PATIENCE_NANOS = 120_000_000_000L;
    static final byte[] TEXT = text();

    final Map<String, String> turn = new HashMap<>();
    final Map<String, Object> properties = new HashMap<>();
    final int unmeasured, total;

    Turns(String line) {
        for (String pair : line.split("\t")) {
            String[] parts = pair.split("=", 2);
            turn.put(parts[0], parts[1]);
            if (parts[0].contains(".") || parts[0].equals("acks")) properties.put(parts[0], parts[1]);
        }
        unmeasured = number("unmeasured");
        total = unmeasured + number("records");
    }

    public static void main(String[] arguments) {
        try (var lines = new BufferedReader(new InputStreamReader(System.in))) {
            for (String line; (line = lines.readLine()) != null; ) new Turns(line).run();
        } catch (Exception error) {
            System.out.println("failed: " + error);
            System.exit(1);
        }
    }

    /** Log lines, which compress about as well as real ones. */
    static byte[] text() {
        var random = new SplittableRandom(7);
        var text = new StringBuilder();
        while (text.length() < 1 << 20) {
            text.append("level=info route=/orders/").append(random.nextInt(100_000)).append(" status=200 micros=");
            text.append(random.nextInt(9_000)).append(" trace=").append(Integer.toHexString(random.nextInt())).append('\n');
        }
        return text.toString().getBytes();
    }

    int number(String name) {
        return Integer.parseInt(turn.get(name));
    }

    void run() throws Exception {
        var consumers = new ArrayList<CompletableFuture<long[]>>();
        var clients = new ArrayList<KafkaConsumer<byte[], byte[]>>();
        for (int i = 0; i < number("consumers"); i++) {
            var consumer = consumerAtEnd();
            clients.add(consumer);
            consumers.add(CompletableFuture.supplyAsync(() -> consume(consumer), task -> new Thread(task).start()));
        }
        long[] acknowledged = produce();
        consumers.forEach(CompletableFuture::join);
        System.out.println("ended");
        // This waits for their last fetches, which is no part of the turn.
        clients.parallelStream().forEach(KafkaConsumer::close);
        for (long[] latencies : List.of(acknowledged, consumers.get(0).join())) {
            System.out.println(Arrays.stream(latencies).skip(unmeasured).mapToObj(Long::toString).collect(Collectors.joining(" ")));
        }
    }

    KafkaConsumer<byte[], byte[]> consumerAtEnd() {
        var consumer = new KafkaConsumer<>(properties, new ByteArrayDeserializer(), new ByteArrayDeserializer());
        var partitions = new ArrayList<TopicPartition>();
        for (int i = 0; i < number("partitions"); i++) partitions.add(new TopicPartition(turn.get("topic"), i));
        consumer.assign(partitions);
        consumer.seekToEnd(partitions);
        partitions.forEach(consumer::position);
        return consumer;
    }

    /** A value begins with its number and the time at which it was due. */
    long[] consume(KafkaConsumer<byte[], byte[]> consumer) {
        long[] latencies = new long[total];
        long heard = System.nanoTime();
        for (int count = 0; count < total; ) {
            for (var record : consumer.poll(Duration.ofSeconds(1))) {
                var value = ByteBuffer.wrap(record.value());
                int number = value.getInt();
                if (latencies[number] != 0) throw new IllegalStateException("record " + number + " came twice");
                heard = System.nanoTime();
                latencies[number] = heard - value.getLong();
                count++;
            }
            if (System.nanoTime() - heard > PATIENCE_NANOS) throw new IllegalStateException(count + " of " + total + " records came");
        }
        return latencies;
    }

    long[] produce() throws Exception {
        int rate = number("rate"), size = number("size"), busy = number("busy"), perTransaction = number("transaction");
        boolean isKeyed = number("keyed") == 1;
        String topic = turn.get("topic");
        long[] latencies = new long[total];
        var failure = new AtomicReference<Exception>();
        var random = new SplittableRandom(7);
        try (var producer = new KafkaProducer<>(properties, new ByteArraySerializer(), new ByteArraySerializer())) {
            producer.partitionsFor(topic);
            if (perTransaction > 0) producer.initTransactions();
            long start = System.nanoTime();
            for (int i = 0; i < total; i++) {
                int number = i;
                long due = start + i * 1_000_000_000L / rate / STEP_NANOS * STEP_NANOS;
                for (long left; (left = due - System.nanoTime()) > 0; ) LockSupport.parkNanos(left);
                if (i == unmeasured) System.out.println("begun");
                byte[] value = ByteBuffer.allocate(size).putInt(i).putLong(due).put(TEXT, random.nextInt(TEXT.length - size), size - 12).array();
                byte[] key = isKeyed ? ByteBuffer.allocate(8).putLong(random.nextLong()).array() : null;
                Integer partition = busy > 0 ? Integer.valueOf(random.nextInt(busy)) : null;
                if (perTransaction > 0 && i % perTransaction == 0) producer.beginTransaction();
                producer.send(new ProducerRecord<>(topic, partition, key, value), (done, error) -> {
                    latencies[number] = System.nanoTime() - due;
                    failure.compareAndSet(null, error);
                });
                if (perTransaction > 0 && ((i + 1) % perTransaction == 0 || i + 1 == total)) producer.commitTransaction();
            }
        }
        if (failure.get() != null) throw failure.get();
        return latencies;
    }
}
