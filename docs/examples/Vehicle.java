import static java.nio.charset.StandardCharsets.UTF_8;

import com.hivemq.client.mqtt.MqttGlobalPublishFilter;
import com.hivemq.client.mqtt.datatypes.MqttQos;
import com.hivemq.client.mqtt.datatypes.MqttUtf8String;
import com.hivemq.client.mqtt.mqtt5.Mqtt5Client;
import com.hivemq.client.mqtt.mqtt5.datatypes.Mqtt5UserProperties;
import com.hivemq.client.mqtt.mqtt5.exceptions.Mqtt5ConnAckException;
import com.hivemq.client.mqtt.mqtt5.exceptions.Mqtt5DisconnectException;
import com.hivemq.client.mqtt.mqtt5.lifecycle.Mqtt5ClientConnectedContext;
import com.hivemq.client.mqtt.mqtt5.lifecycle.Mqtt5ClientDisconnectedContext;
import com.hivemq.client.mqtt.mqtt5.message.connect.Mqtt5Connect;
import java.io.FileInputStream;
import java.net.InetSocketAddress;
import java.security.KeyStore;
import java.security.cert.CertificateFactory;
import java.util.List;
import java.util.Optional;
import java.util.concurrent.TimeUnit;
import javax.net.ssl.TrustManagerFactory;

/** A vehicle that prints its commands, and keeps its session from node to node. */
public class Vehicle {
    private final List<String> nodes;
    private int next;
    private Mqtt5Connect connect;

    Vehicle(List<String> nodes) {
        this.nodes = nodes;
    }

    void run(String name, String password, String caFile) throws Exception {
        connect = Mqtt5Connect.builder()
                .cleanStart(false).sessionExpiryInterval(3600).keepAlive(20)
                .simpleAuth().username(name).password(password.getBytes(UTF_8)).applySimpleAuth()
                .build();
        var client = Mqtt5Client.builder()
                .identifier(name)
                .serverAddress(address(nextNode()))
                .sslConfig().trustManagerFactory(trust(caFile)).applySslConfig()
                .addConnectedListener(it -> onConnect((Mqtt5ClientConnectedContext) it))
                .addDisconnectedListener(it -> onDisconnect((Mqtt5ClientDisconnectedContext) it))
                .buildAsync();
        // Before connecting, because queued messages follow the CONNACK at once.
        client.publishes(MqttGlobalPublishFilter.ALL,
                it -> System.out.println("command: " + new String(it.getPayloadAsBytes(), UTF_8)));
        client.connect(connect).join();
        // The library subscribes again whenever the session is new.
        client.subscribeWith().topicFilter("cmd/" + name).qos(MqttQos.AT_LEAST_ONCE).send().join();
    }

    void onConnect(Mqtt5ClientConnectedContext context) {
        var connAck = context.getConnAck();
        var node = context.getClientConfig().getConnectionConfig().orElseThrow()
                .getTransportConfig().getServerAddress();
        System.out.println((connAck.isSessionPresent() ? "resumed" : "new")
                + " session at " + node.getHostString() + ":" + node.getPort());
        for (var property : connAck.getUserProperties().asList()) {
            if (property.getName().toString().equals("verge-token")) {
                connect = connect.extend().userProperties(Mqtt5UserProperties.of(property)).build();
            }
        }
    }

    void onDisconnect(Mqtt5ClientDisconnectedContext context) {
        System.out.println("disconnected: " + context.getCause().getMessage());
        Optional<MqttUtf8String> redirect = Optional.empty();
        if (context.getCause() instanceof Mqtt5DisconnectException closed) {
            redirect = closed.getMqttMessage().getServerReference();
        } else if (context.getCause() instanceof Mqtt5ConnAckException refused) {
            redirect = refused.getMqttMessage().getServerReference();
        }
        var node = address(redirect.map(Object::toString).orElseGet(this::nextNode));
        var reconnector = context.getReconnector();
        long pause = (long) (Math.random() * (100 << Math.min(reconnector.getAttempts(), 7)));
        reconnector.reconnect(true).connect(connect).delay(pause, TimeUnit.MILLISECONDS)
                .transportConfig().serverAddress(node).applyTransportConfig();
    }

    String nextNode() {
        return nodes.get(next++ % nodes.size());
    }

    static InetSocketAddress address(String node) {
        int colon = node.lastIndexOf(':');
        var host = node.substring(0, colon).replaceAll("[\\[\\]]", "");
        return InetSocketAddress.createUnresolved(host, Integer.parseInt(node.substring(colon + 1)));
    }

    static TrustManagerFactory trust(String caFile) throws Exception {
        var store = KeyStore.getInstance(KeyStore.getDefaultType());
        store.load(null, null);
        try (var file = new FileInputStream(caFile)) {
            for (var certificate : CertificateFactory.getInstance("X.509").generateCertificates(file)) {
                store.setCertificateEntry("ca-" + store.size(), certificate);
            }
        }
        var trust = TrustManagerFactory.getInstance(TrustManagerFactory.getDefaultAlgorithm());
        trust.init(store);
        return trust;
    }

    public static void main(String[] args) throws Exception {
        var password = System.getenv("MQTT_PASSWORD");
        if (args.length < 3 || password == null) {
            System.err.println("usage: MQTT_PASSWORD=... Vehicle.java NAME CA_FILE HOST:PORT...");
            System.exit(1);
        }
        new Vehicle(List.of(args).subList(2, args.length)).run(args[0], password, args[1]);
    }
}
