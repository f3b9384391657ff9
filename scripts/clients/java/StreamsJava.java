// A Kafka Streams application with exactly_once_v2: counts words, and joins two streams in windows; see scripts/clients/streams.
//
//   java -cp 'CLASSES:LIB/*' StreamsJava BOOTSTRAP PREFIX STATE_DIR REPLICAS
//
// PREFIX-lines → PREFIX-counts: each word with its number so far. PREFIX-left and PREFIX-right → PREFIX-joined: "left+right" of the
// records of one key within a minute. Ends in good order when its standard input ends. GROUP_PROTOCOL=streams selects KIP-1071.

import java.time.Duration;
import java.util.Arrays;
import java.util.Properties;
import java.util.concurrent.CountDownLatch;
import org.apache.kafka.common.serialization.Serdes;
import org.apache.kafka.streams.KafkaStreams;
import org.apache.kafka.streams.StreamsBuilder;
import org.apache.kafka.streams.errors.StreamsUncaughtExceptionHandler.StreamThreadExceptionResponse;
import org.apache.kafka.streams.kstream.JoinWindows;
import org.apache.kafka.streams.kstream.KStream;
import org.apache.kafka.streams.kstream.Materialized;

public class StreamsJava {
    public static void main(String[] arguments) throws Exception {
        var prefix = arguments[1];
        var config = new Properties();
        config.put("application.id", prefix + "-app");
        config.put("bootstrap.servers", arguments[0]);
        config.put("state.dir", arguments[2]);
        config.put("replication.factor", arguments[3]);
        config.put("processing.guarantee", "exactly_once_v2");
        config.put("default.key.serde", Serdes.StringSerde.class.getName());
        config.put("default.value.serde", Serdes.StringSerde.class.getName());
        // Every single count comes out, so that one too many or too few is seen.
        config.put("statestore.cache.max.bytes", 0);
        config.put("commit.interval.ms", 100);
        if ("streams".equals(System.getenv("GROUP_PROTOCOL"))) {
            config.put("group.protocol", "streams");
            // Nothing listens there, but the broker tells all members.
            config.put("application.server", "localhost:" + (1 + ProcessHandle.current().pid() % 65_000));
        } else {
            config.put("session.timeout.ms", 6000);
            config.put("heartbeat.interval.ms", 500);
        }
        config.put("producer.transaction.timeout.ms", 10_000);
        config.put("auto.offset.reset", "earliest");

        var builder = new StreamsBuilder();
        KStream<String, String> lines = builder.stream(prefix + "-lines");
        lines.flatMapValues(line -> Arrays.asList(line.split(" ")))
            .groupBy((key, word) -> word)
            .count(Materialized.as("words"))
            .toStream()
            .mapValues(String::valueOf)
            .to(prefix + "-counts");
        KStream<String, String> left = builder.stream(prefix + "-left");
        KStream<String, String> right = builder.stream(prefix + "-right");
        var window = JoinWindows.ofTimeDifferenceAndGrace(Duration.ofMinutes(1), Duration.ofMinutes(10));
        left.join(right, (one, other) -> one + "+" + other, window).to(prefix + "-joined");

        var streams = new KafkaStreams(builder.build(), config);
        streams.setUncaughtExceptionHandler(error -> {
            System.out.println("     a thread is replaced after " + error);
            return StreamThreadExceptionResponse.REPLACE_THREAD;
        });
        var stopped = new CountDownLatch(1);
        var reading = new Thread(() -> {
            try {
                System.in.readAllBytes();
            } catch (Exception error) {
                System.out.println("     input: " + error);
            }
            stopped.countDown();
        });
        reading.setDaemon(true);
        reading.start();
        streams.start();
        stopped.await();
        System.exit(streams.close(Duration.ofSeconds(30)) ? 0 : 1);
    }
}
