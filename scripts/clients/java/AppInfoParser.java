package org.apache.kafka.common.utils;

/** Kafka 4.4 moved this class, but the registry's newest file connector (4.3) gets its version from it. */
public final class AppInfoParser {
    private AppInfoParser() {}

    public static String getVersion() {
        return "4.3.1";
    }
}
