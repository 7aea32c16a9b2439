import java.util.HexFormat;
import org.apache.kafka.common.security.authenticator.DefaultKafkaPrincipalBuilder;

/** Prints the principal of an Envelope, given in hexadecimal on standard input, as a Kafka controller reads it. */
public class ReadPrincipal {
    public static void main(String[] arguments) throws Exception {
        byte[] data = HexFormat.of().parseHex(new String(System.in.readAllBytes()).strip());
        System.out.println(new DefaultKafkaPrincipalBuilder(null, null).deserialize(data));
    }
}
