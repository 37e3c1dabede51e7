import java.util.Map;
import java.util.TreeMap;
import java.util.function.BooleanSupplier;
import org.sourcelab.kafka.connect.apiclient.Configuration;
import org.sourcelab.kafka.connect.apiclient.KafkaConnectClient;
import org.sourcelab.kafka.connect.apiclient.request.dto.ConnectorPluginConfigDefinition;
import org.sourcelab.kafka.connect.apiclient.request.dto.ConnectorStatus;
import org.sourcelab.kafka.connect.apiclient.request.dto.NewConnectorDefinition;
import org.sourcelab.kafka.connect.apiclient.rest.exceptions.InvalidRequestException;
import org.sourcelab.kafka.connect.apiclient.rest.exceptions.ResourceNotFoundException;

/** The life of a connector in the hands of AKHQ's client: its address, its name, then pairs of properties. */
class Life {
    static final String CLASS = "io.debezium.connector.postgresql.PostgresConnector";

    public static void main(String[] words) throws Exception {
        var client = new KafkaConnectClient(new Configuration(words[0]));
        String name = words[1];
        Map<String, String> config = new TreeMap<>();
        for (int at = 2; at < words.length; at += 2) config.put(words[at], words[at + 1]);

        check("version", client.getConnectServerVersion().getVersion().startsWith("4."));
        check("plugin", client.getConnectorPlugins().stream().anyMatch(one -> one.getClassName().equals(CLASS)));
        Map<String, String> named = new TreeMap<>(config);
        named.put("name", name);
        check("valid", errors(client, named) == 0);
        named.put("slot.name", "No Slot");
        check("invalid", errors(client, named) == 1);

        var asked = NewConnectorDefinition.newBuilder().withName(name).withConfig(config).build();
        var created = client.addConnector(asked);
        check("created", created.getName().equals(name) && created.getType().equals("source"));
        until("it runs", () -> is(client, name, "RUNNING", 1));
        until("it names its topic", () -> !client.getConnectorTopics(name).getTopics().isEmpty());
        var all = client.getConnectorsWithAllExpandedMetadata();
        check("listed", client.getConnectors().contains(name) && all.getConnectorNames().contains(name));
        check("its state", all.getStatusForConnector(name).getConnector().get("state").equals("RUNNING"));
        check("its tasks", client.getConnectorTasks(name).size() == 1);

        config.put("name", name);
        check("as it was sent", client.getConnectorConfig(name).equals(config));
        config.put("heartbeat.interval.ms", "60000");
        check("changed", client.updateConnectorConfig(name, config).getConfig().equals(config));
        named.remove("name");
        try {
            client.updateConnectorConfig(name, named);
            throw new AssertionError("took what is not valid");
        } catch (InvalidRequestException refused) {
            check("says what", refused.getMessage().contains("slot.name"));
        }

        until("it runs again", () -> is(client, name, "RUNNING", 1));
        check("pauses", client.pauseConnector(name));
        until("it is paused", () -> is(client, name, "PAUSED", 1));
        check("resumes", client.resumeConnector(name));
        until("it is resumed", () -> is(client, name, "RUNNING", 1));
        check("restarts", client.restartConnector(name));
        check("restarts its task", client.restartConnectorTask(name, 0));
        until("it is restarted", () -> client.getConnectorTaskStatus(name, 0).getState().equals("RUNNING"));
        check("forgets topics", client.resetConnectorTopics(name));
        check("stops", client.stopConnector(name));
        until("it is stopped", () -> is(client, name, "STOPPED", 0));

        check("deletes", client.deleteConnector(name));
        until("it is gone", () -> !client.getConnectors().contains(name));
        try {
            client.getConnector(name);
            throw new AssertionError("it is still there");
        } catch (ResourceNotFoundException gone) {
            System.out.println("done");
        }
    }

    static int errors(KafkaConnectClient client, Map<String, String> config) {
        var asked = ConnectorPluginConfigDefinition.newBuilder().withName("PostgresConnector").withConfig(config);
        return client.validateConnectorPluginConfig(asked.build()).getErrorCount();
    }

    static boolean is(KafkaConnectClient client, String name, String state, int tasks) {
        try {
            ConnectorStatus status = client.getConnectorStatus(name);
            return status.getConnector().get("state").equals(state) && status.getTasks().size() == tasks
                && status.getTasks().stream().allMatch(task -> task.getState().equals(state));
        } catch (ResourceNotFoundException early) {
            return false;
        }
    }

    static void check(String what, boolean good) {
        if (!good) throw new AssertionError(what);
    }

    static void until(String what, BooleanSupplier there) throws Exception {
        long end = System.nanoTime() + 60_000_000_000L;
        while (!there.getAsBoolean()) {
            check(what, System.nanoTime() < end);
            Thread.sleep(50);
        }
    }
}
