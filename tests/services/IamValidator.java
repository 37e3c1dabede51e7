import java.io.IOException;
import java.net.HttpURLConnection;
import java.net.URI;
import java.util.List;
import java.util.Map;
import java.util.Set;
import javax.security.auth.callback.Callback;
import javax.security.auth.callback.UnsupportedCallbackException;
import javax.security.auth.login.AppConfigurationEntry;
import org.apache.kafka.common.security.auth.AuthenticateCallbackHandler;
import org.apache.kafka.common.security.oauthbearer.OAuthBearerToken;
import org.apache.kafka.common.security.oauthbearer.OAuthBearerValidatorCallback;

/** Makes a broker verify MSK IAM tokens with aws.py, and end each session when its token expires. */
public class IamValidator implements AuthenticateCallbackHandler {
    record Token(String value, String principalName, long lifetimeMs, Set<String> scope, Long startTimeMs)
            implements OAuthBearerToken {}

    public void handle(Callback[] callbacks) throws IOException, UnsupportedCallbackException {
        if (!(callbacks[0] instanceof OAuthBearerValidatorCallback validation)) {
            throw new UnsupportedCallbackException(callbacks[0]);
        }
        var request = (HttpURLConnection) URI.create(System.getProperty("iam.url")).toURL().openConnection();
        request.setDoOutput(true);
        request.getOutputStream().write(validation.tokenValue().getBytes());
        if (request.getResponseCode() != 200) {
            validation.error("invalid_token", null, null);
            return;
        }
        String[] words = new String(request.getInputStream().readAllBytes()).split(" ");
        validation.token(new Token(validation.tokenValue(), words[0], Long.parseLong(words[1]), Set.of(), null));
    }

    public void configure(Map<String, ?> configs, String mechanism, List<AppConfigurationEntry> entries) {}

    public void close() {}
}
