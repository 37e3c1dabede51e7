import java.util.Arrays;
import java.util.Map;
import org.apache.kafka.clients.producer.KafkaProducer;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.common.serialization.ByteArraySerializer;

/** Keys BOOTSTRAP TOPIC HEX_KEY...: writes one record per key with the default partitioner. */
public class Keys {
    public static void main(String[] args) throws Exception {
        var bytes = new ByteArraySerializer();
        try (var producer = new KafkaProducer<>(Map.<String, Object>of("bootstrap.servers", args[0]), bytes, bytes)) {
            for (String hex : Arrays.copyOfRange(args, 2, args.length)) {
                byte[] key = java.util.HexFormat.of().parseHex(hex);
                producer.send(new ProducerRecord<>(args[1], key, new byte[0])).get();
            }
        }
    }
}
