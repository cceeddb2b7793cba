package warren.clients;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertNotNull;
import static org.junit.jupiter.api.Assertions.assertNull;
import static org.junit.jupiter.api.Assertions.assertTrue;

import java.util.List;
import java.util.Map;
import java.util.concurrent.CopyOnWriteArrayList;
import java.util.concurrent.TimeUnit;
import java.util.stream.IntStream;
import org.junit.jupiter.api.AfterEach;
import org.junit.jupiter.api.BeforeEach;
import org.junit.jupiter.api.Test;
import org.springframework.amqp.AmqpRejectAndDontRequeueException;
import org.springframework.amqp.core.BindingBuilder;
import org.springframework.amqp.core.DirectExchange;
import org.springframework.amqp.core.Message;
import org.springframework.amqp.core.MessageListener;
import org.springframework.amqp.core.Queue;
import org.springframework.amqp.core.QueueBuilder;
import org.springframework.amqp.rabbit.connection.CachingConnectionFactory;
import org.springframework.amqp.rabbit.connection.CorrelationData;
import org.springframework.amqp.rabbit.core.RabbitAdmin;
import org.springframework.amqp.rabbit.core.RabbitTemplate;
import org.springframework.amqp.rabbit.listener.SimpleMessageListenerContainer;

/** Spring AMQP with a quorum queue that has a delivery limit, and a second one for its dead letters. */
class SpringTest extends BrokerTest {
    private static final int DELIVERY_LIMIT = 2;

    private final DirectExchange exchange = new DirectExchange(uniqueName("shop"));
    private final Queue dead = QueueBuilder.durable(uniqueName("dead")).quorum().build();
    private final Queue orders = QueueBuilder.durable(uniqueName("orders")).quorum().deliveryLimit(DELIVERY_LIMIT)
            .deadLetterExchange(exchange.getName()).deadLetterRoutingKey("dead").build();
    private final CachingConnectionFactory factory = new CachingConnectionFactory(ENDPOINT.factory());
    private final RabbitAdmin admin = new RabbitAdmin(factory);
    private final RabbitTemplate template = new RabbitTemplate(factory);
    private final SimpleMessageListenerContainer container = new SimpleMessageListenerContainer(factory);

    @BeforeEach
    void declare() {
        factory.setPublisherConfirmType(CachingConnectionFactory.ConfirmType.CORRELATED);
        factory.setPublisherReturns(true);
        template.setMandatory(true);
        deleteExchangeAtEnd(exchange.getName());
        admin.declareExchange(exchange);
        Map.of("order", orders, "dead", dead).forEach((key, queue) -> {
            deleteQueueAtEnd(queue.getName());
            admin.declareQueue(queue);
            admin.declareBinding(BindingBuilder.bind(queue).to(exchange).with(key));
        });
    }

    @AfterEach
    void stop() {
        container.destroy();
        factory.destroy();
    }

    @Test
    void whatIsConfirmedReachesAListenerInOrder() throws Exception {
        List<String> sent = IntStream.range(0, 20).mapToObj(number -> "order " + number).toList();
        for (String body : sent) {
            assertNull(send("order", body).getReturned());
        }
        assertEquals(sent.size(), admin.getQueueInfo(orders.getName()).getMessageCount());
        List<Object> heard = new CopyOnWriteArrayList<>();
        listen(message -> heard.add(body(message)));
        awaitTrue("all orders", () -> heard.size() >= sent.size());
        container.stop();
        assertEquals(sent, heard);
        assertNull(template.receive(orders.getName()));
    }

    @Test
    void whatNoQueueTakesIsReturnedBeforeItsConfirm() throws Exception {
        assertEquals(312, send("nowhere", "astray").getReturned().getReplyCode());
    }

    @Test
    void aPoisonMessageIsADeadLetterAtTheDeliveryLimit() throws Exception {
        List<Boolean> redelivered = new CopyOnWriteArrayList<>();
        List<Object> done = new CopyOnWriteArrayList<>();
        listen(message -> {
            if (body(message).equals("poison")) {
                redelivered.add(message.getMessageProperties().getRedelivered());
                throw new IllegalStateException("on purpose");
            }
            done.add(body(message));
        });
        send("order", "poison");
        send("order", "wholesome");
        assertDeadLetter("poison", "delivery_limit");
        assertEquals(List.of(false, true, true), redelivered);
        awaitTrue("the order behind it", () -> done.equals(List.of("wholesome")));
    }

    @Test
    void whatAListenerRefusesIsADeadLetterAtOnce() throws Exception {
        listen(message -> {
            throw new AmqpRejectAndDontRequeueException("on purpose");
        });
        send("order", "poison");
        assertDeadLetter("poison", "rejected");
    }

    private CorrelationData send(String key, String body) throws Exception {
        CorrelationData correlation = new CorrelationData();
        template.convertAndSend(exchange.getName(), key, body, correlation);
        assertTrue(correlation.getFuture().get(DEADLINE.toSeconds(), TimeUnit.SECONDS).ack());
        return correlation;
    }

    private void listen(MessageListener listener) {
        container.setQueues(orders);
        container.setMessageListener(listener);
        // This is how long it takes to stop.
        container.setReceiveTimeout(50);
        container.afterPropertiesSet();
        container.start();
    }

    private Object body(Message message) {
        return template.getMessageConverter().fromMessage(message);
    }

    private void assertDeadLetter(String body, String reason) {
        Message letter = template.receive(dead.getName(), DEADLINE.toMillis());
        assertNotNull(letter, "no dead letter");
        assertEquals(body, body(letter));
        Map<String, ?> death = letter.getMessageProperties().getXDeathHeader().get(0);
        assertEquals(reason, death.get("reason"));
        assertEquals(orders.getName(), death.get("queue"));
    }
}
