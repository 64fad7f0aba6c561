import com.hivemq.client.mqtt.MqttGlobalPublishFilter;
import com.hivemq.client.mqtt.datatypes.MqttQos;
import com.hivemq.client.mqtt.mqtt5.Mqtt5Client;

/** The HiveMQ client with its default reconnection and a kept session. Arguments: port, ClientId. */
public class Subscriber {
    public static void main(String[] args) {
        var client = Mqtt5Client.builder()
                .identifier(args[1])
                .serverHost("127.0.0.1")
                .serverPort(Integer.parseInt(args[0]))
                .automaticReconnectWithDefaultConfig()
                .buildAsync();
        client.publishes(MqttGlobalPublishFilter.ALL, it -> System.out.println(new String(it.getPayloadAsBytes())));
        client.connectWith().cleanStart(false).sessionExpiryInterval(600).send().join();
        client.subscribeWith().topicFilter("cmd").qos(MqttQos.AT_LEAST_ONCE).send().join();
    }
}
