// Reads lines of READER, a tab and WRITER, and prints for each the verdict of Apache Avro: compatible, incompatible or invalid.

import org.apache.avro.Schema;
import org.apache.avro.SchemaCompatibility;

String verdict(String readerText, String writerText) {
    Schema reader, writer;
    try {
        reader = new Schema.Parser().parse(readerText);
        writer = new Schema.Parser().parse(writerText);
    } catch (RuntimeException _) {
        return "invalid";
    }
    return SchemaCompatibility.checkReaderWriterCompatibility(reader, writer).getType().name().toLowerCase(Locale.ROOT);
}

void main() {
    new BufferedReader(new InputStreamReader(System.in, StandardCharsets.UTF_8)).lines()
        .map(line -> line.split("\t"))
        .forEach(pair -> IO.println(verdict(pair[0], pair[1])));
}
