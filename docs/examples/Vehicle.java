import static java.nio.charset.StandardCharsets.UTF_8;

import module java.base;

import com.hivemq.client.mqtt.MqttGlobalPublishFilter;
import com.hivemq.client.mqtt.datatypes.MqttQos;
import com.hivemq.client.mqtt.datatypes.MqttUtf8String;
import com.hivemq.client.mqtt.mqtt5.Mqtt5AsyncClient;
import com.hivemq.client.mqtt.mqtt5.Mqtt5Client;
import com.hivemq.client.mqtt.mqtt5.datatypes.Mqtt5UserProperties;
import com.hivemq.client.mqtt.mqtt5.datatypes.Mqtt5UserProperty;
import com.hivemq.client.mqtt.mqtt5.exceptions.Mqtt5ConnAckException;
import com.hivemq.client.mqtt.mqtt5.exceptions.Mqtt5DisconnectException;
import com.hivemq.client.mqtt.mqtt5.lifecycle.Mqtt5ClientConnectedContext;
import com.hivemq.client.mqtt.mqtt5.lifecycle.Mqtt5ClientDisconnectedContext;
import com.hivemq.client.mqtt.mqtt5.message.connect.Mqtt5Connect;
import java.security.cert.Certificate;

/**
 * A vehicle that prints its commands and the warnings around it, and keeps its session from node to node.
 * It reads its position from standard input, as lines of LAT,LON.
 */
class Vehicle {
    private static final Mqtt5UserProperty STEER = Mqtt5UserProperty.of("verge-steer", "1");

    private final List<String> nodes;
    private int next;
    private Mqtt5Connect connect;
    private volatile String position;

    Vehicle(List<String> nodes) {
        this.nodes = nodes;
    }

    void run(String name, String caFile) throws Exception {
        connect = Mqtt5Connect.builder()
                .cleanStart(false).sessionExpiryInterval(3600).keepAlive(20)
                .userProperties(Mqtt5UserProperties.of(STEER))
                .build();
        var password = System.getenv("MQTT_PASSWORD");
        if (password != null) {
            connect = connect.extend()
                    .simpleAuth().username(name).password(password.getBytes(UTF_8)).applySimpleAuth()
                    .build();
        }
        var client = Mqtt5Client.builder()
                .identifier(name)
                .serverAddress(address(nextNode()))
                .sslConfig().trustManagerFactory(trust(caFile)).keyManagerFactory(identity()).applySslConfig()
                .addConnectedListener(it -> onConnect((Mqtt5ClientConnectedContext) it))
                .addDisconnectedListener(it -> onDisconnect((Mqtt5ClientDisconnectedContext) it))
                .buildAsync();
        // Before connecting, because queued messages follow the CONNACK at once.
        client.publishes(MqttGlobalPublishFilter.ALL, it -> IO.println(
                it.getTopic().toString().startsWith("fleet/v2x/denm/") ? "warning: " + it.getTopic()
                        : "command: " + new String(it.getPayloadAsBytes(), UTF_8)));
        client.connect(connect).join();
        // The library subscribes again whenever the session is new.
        var commands = System.getenv().getOrDefault("MQTT_COMMANDS", "cmd/" + name);
        client.subscribeWith().topicFilter(commands).qos(MqttQos.AT_LEAST_ONCE).send().join();
        Executors.newSingleThreadScheduledExecutor()
                .scheduleAtFixedRate(() -> report(client, name), 0, 1, TimeUnit.SECONDS);
        for (var lines = new Scanner(System.in); lines.hasNextLine();) {
            var isFirst = position == null;
            position = lines.nextLine().trim();
            if (isFirst) {
                client.subscribeWith().topicFilter("$near/0/fleet/v2x/denm/#").qos(MqttQos.AT_LEAST_ONCE).send();
            }
        }
    }

    /** Tells the node the position. A vehicle that publishes CAMs need not. */
    void report(Mqtt5AsyncClient client, String name) {
        if (position != null && client.getState().isConnected()) {
            client.publishWith().topic("fleet/position/" + name)
                    .userProperties().add("verge-position", position).applyUserProperties().send();
        }
    }

    void onConnect(Mqtt5ClientConnectedContext context) {
        var connAck = context.getConnAck();
        var node = context.getClientConfig().getConnectionConfig().orElseThrow()
                .getTransportConfig().getServerAddress();
        IO.println((connAck.isSessionPresent() ? "resumed" : "new")
                + " session at " + node.getHostString() + ":" + node.getPort());
        for (var property : connAck.getUserProperties().asList()) {
            if (property.getName().toString().equals("verge-token")) {
                connect = connect.extend().userProperties(Mqtt5UserProperties.of(STEER, property)).build();
            }
        }
    }

    void onDisconnect(Mqtt5ClientDisconnectedContext context) {
        IO.println("disconnected: " + context.getCause().getMessage());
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
        for (var certificate : certificates(caFile)) {
            store.setCertificateEntry("ca-" + store.size(), certificate);
        }
        var trust = TrustManagerFactory.getInstance(TrustManagerFactory.getDefaultAlgorithm());
        trust.init(store);
        return trust;
    }

    /** The certificate in MQTT_CERT, if there is one, with the PKCS #8 EC key in MQTT_KEY. */
    static KeyManagerFactory identity() throws Exception {
        if (System.getenv("MQTT_CERT") == null) {
            return null;
        }
        var pem = Files.readString(Path.of(System.getenv("MQTT_KEY"))).replaceAll("-----.*-----", "");
        var key = KeyFactory.getInstance("EC")
                .generatePrivate(new PKCS8EncodedKeySpec(Base64.getMimeDecoder().decode(pem)));
        var store = KeyStore.getInstance(KeyStore.getDefaultType());
        store.load(null, null);
        store.setKeyEntry("vehicle", key, new char[0], certificates(System.getenv("MQTT_CERT")));
        var identity = KeyManagerFactory.getInstance(KeyManagerFactory.getDefaultAlgorithm());
        identity.init(store, new char[0]);
        return identity;
    }

    static Certificate[] certificates(String path) throws Exception {
        try (var file = new FileInputStream(path)) {
            return CertificateFactory.getInstance("X.509").generateCertificates(file).toArray(Certificate[]::new);
        }
    }

    static void main(String[] args) throws Exception {
        if (args.length < 3 || System.getenv("MQTT_PASSWORD") == null && System.getenv("MQTT_CERT") == null) {
            System.err.println(
                    "usage: [MQTT_PASSWORD=...] [MQTT_CERT=FILE MQTT_KEY=FILE] Vehicle.java NAME CA_FILE HOST:PORT...");
            System.exit(1);
        }
        new Vehicle(List.of(args).subList(2, args.length)).run(args[0], args[1]);
    }
}
