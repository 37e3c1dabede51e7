import java.nio.file.Files;
import java.nio.file.Path;
import java.util.HexFormat;
import org.apache.avro.Conversions;
import org.apache.avro.Schema;
import org.apache.avro.data.TimeConversions;
import org.apache.avro.generic.GenericData;
import org.apache.avro.generic.GenericDatumReader;
import org.apache.avro.generic.GenericRecord;
import org.apache.avro.io.DecoderFactory;

/** Reader.java FILE: the file has a schema, then one record per line in hex. Prints each record's name and last field. */
public class Reader {
    public static void main(String[] arguments) throws Exception {
        var model = new GenericData();
        model.addLogicalTypeConversion(new Conversions.DecimalConversion());
        model.addLogicalTypeConversion(new Conversions.BigDecimalConversion());
        model.addLogicalTypeConversion(new Conversions.UUIDConversion());
        model.addLogicalTypeConversion(new TimeConversions.DateConversion());
        model.addLogicalTypeConversion(new TimeConversions.TimeMillisConversion());
        model.addLogicalTypeConversion(new TimeConversions.TimeMicrosConversion());
        model.addLogicalTypeConversion(new TimeConversions.TimestampMillisConversion());
        model.addLogicalTypeConversion(new TimeConversions.TimestampMicrosConversion());
        model.addLogicalTypeConversion(new TimeConversions.TimestampNanosConversion());
        model.addLogicalTypeConversion(new TimeConversions.LocalTimestampMillisConversion());
        model.addLogicalTypeConversion(new TimeConversions.LocalTimestampMicrosConversion());
        model.addLogicalTypeConversion(new TimeConversions.LocalTimestampNanosConversion());
        var lines = Files.readAllLines(Path.of(arguments[0]));
        var schema = new Schema.Parser().parse(lines.get(0));
        var reader = new GenericDatumReader<GenericRecord>(schema, schema, model);
        for (var line : lines.subList(1, lines.size())) {
            var decoder = DecoderFactory.get().binaryDecoder(HexFormat.of().parseHex(line), null);
            var record = reader.read(null, decoder);
            if (!decoder.isEnd()) {
                throw new IllegalStateException("bytes remain after " + record);
            }
            var last = record.get(record.getSchema().getFields().size() - 1);
            var type = last instanceof Number ? last.getClass().getSimpleName() + " " : "";
            System.out.println(record.getSchema().getName() + " " + type + last);
        }
    }
}
