// A formatter for the console consumer that decodes the records of streams groups with Kafka's classes. Kafka ships none.

import com.fasterxml.jackson.databind.JsonNode;
import org.apache.kafka.common.protocol.ApiMessage;
import org.apache.kafka.coordinator.group.GroupCoordinatorRecordSerde;
import org.apache.kafka.coordinator.group.generated.CoordinatorRecordJsonConverters;
import org.apache.kafka.coordinator.group.generated.CoordinatorRecordType;
import org.apache.kafka.tools.consumer.CoordinatorRecordMessageFormatter;

public class StreamsRecordsJava extends CoordinatorRecordMessageFormatter {
    public StreamsRecordsJava() {
        super(new GroupCoordinatorRecordSerde());
    }

    @Override
    protected boolean isRecordTypeAllowed(short type) {
        return CoordinatorRecordType.fromId(type).name().startsWith("STREAMS");
    }

    @Override
    protected JsonNode keyAsJson(ApiMessage key) {
        return CoordinatorRecordJsonConverters.writeRecordKeyAsJson(key);
    }

    @Override
    protected JsonNode valueAsJson(ApiMessage value, short version) {
        return CoordinatorRecordJsonConverters.writeRecordValueAsJson(value, version);
    }
}
