package warren.streams;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;

import com.rabbitmq.stream.BackOffDelayPolicy;
import com.rabbitmq.stream.ByteCapacity;
import com.rabbitmq.stream.Consumer;
import com.rabbitmq.stream.Environment;
import com.rabbitmq.stream.Message;
import com.rabbitmq.stream.NoOffsetException;
import com.rabbitmq.stream.OffsetSpecification;
import com.rabbitmq.stream.Producer;
import com.rabbitmq.stream.StreamDoesNotExistException;
import com.rabbitmq.stream.StreamException;
import com.rabbitmq.stream.compression.Compression;
import io.netty.handler.ssl.SslContextBuilder;
import java.io.File;
import java.nio.charset.StandardCharsets;
import java.nio.file.Files;
import java.nio.file.Path;
import java.time.Duration;
import java.util.ArrayList;
import java.util.Collections;
import java.util.HashSet;
import java.util.List;
import java.util.Set;
import java.util.concurrent.ConcurrentHashMap;
import java.util.concurrent.CopyOnWriteArrayList;
import java.util.concurrent.CountDownLatch;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.atomic.AtomicBoolean;
import java.util.concurrent.atomic.AtomicInteger;
import java.util.concurrent.locks.LockSupport;
import java.util.function.BooleanSupplier;
import org.junit.jupiter.api.AfterEach;
import org.junit.jupiter.api.BeforeEach;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.TestInfo;

/** RabbitMQ's own client for its stream protocol, as applications use it. */
class StreamTest {
  private Environment environment;
  private String stream;

  @BeforeEach
  void connect(TestInfo test) {
    var soon = BackOffDelayPolicy.fixed(Duration.ofMillis(200));
    environment =
        Environment.builder()
            .uri(System.getenv("TEST_STREAM_URL"))
            .recoveryBackOffDelayPolicy(soon)
            .topologyUpdateBackOffDelayPolicy(soon)
            .build();
    stream = test.getTestMethod().orElseThrow().getName();
    environment.streamCreator().stream(stream).maxLengthBytes(ByteCapacity.GB(1)).create();
  }

  @AfterEach
  void close() {
    environment.deleteStream(stream);
    environment.close();
  }

  private static void await(String what, BooleanSupplier condition) throws InterruptedException {
    for (int attempt = 0; attempt < 1000; attempt++) {
      if (condition.getAsBoolean()) {
        return;
      }
      Thread.sleep(10);
    }
    throw new AssertionError("not in time: " + what);
  }

  private static String text(Message message) {
    return new String(message.getBodyAsBinary(), StandardCharsets.UTF_8);
  }

  /** Publishes numbers and waits for their confirms. */
  private static void publish(Producer producer, int from, int to) throws InterruptedException {
    var confirmed = new CountDownLatch(to - from);
    for (int number = from; number < to; number++) {
      var body = Integer.toString(number).getBytes(StandardCharsets.UTF_8);
      producer.send(
          producer.messageBuilder().publishingId(number).addData(body).build(),
          status -> {
            assertTrue(status.isConfirmed(), "code " + status.getCode());
            confirmed.countDown();
          });
    }
    assertTrue(confirmed.await(10, TimeUnit.SECONDS), "confirms");
  }

  private List<String> read(OffsetSpecification from, int count) throws InterruptedException {
    List<String> read = Collections.synchronizedList(new ArrayList<>());
    try (var consumer =
        environment
            .consumerBuilder()
            .stream(stream)
            .offset(from)
            .messageHandler((context, message) -> read.add(text(message)))
            .build()) {
      await(count + " messages", () -> read.size() >= count);
    }
    return read;
  }

  @Test
  void messagesAreReadAsOftenAsWished() throws Exception {
    try (var producer = environment.producerBuilder().stream(stream).build()) {
      publish(producer, 0, 9_999);
      publish(producer, 9_999, 10_000); // a batch of its own
    }
    var all = read(OffsetSpecification.first(), 10_000);
    assertEquals(10_000, all.size());
    for (int number = 0; number < all.size(); number++) {
      assertEquals(Integer.toString(number), all.get(number));
    }
    assertEquals(all, read(OffsetSpecification.first(), 10_000));
    assertEquals("7000", read(OffsetSpecification.offset(7000), 3000).get(0));
    assertEquals(List.of("9999"), read(OffsetSpecification.last(), 1));
    var statistics = environment.queryStreamStats(stream);
    assertEquals(0, statistics.firstOffset());
    assertEquals(9999, statistics.committedOffset());
  }

  @Test
  void whatComesNextIsReadFromTheEnd() throws Exception {
    List<String> read = Collections.synchronizedList(new ArrayList<>());
    try (var producer = environment.producerBuilder().stream(stream).build()) {
      publish(producer, 0, 10);
      try (var consumer =
          environment
              .consumerBuilder()
              .stream(stream)
              .offset(OffsetSpecification.next())
              .messageHandler((context, message) -> read.add(text(message)))
              .build()) {
        Thread.sleep(200);
        publish(producer, 10, 13);
        await("three messages", () -> read.size() == 3);
      }
    }
    assertEquals(List.of("10", "11", "12"), read);
  }

  @Test
  void aPublisherThatRepeatsItselfIsHeardOnce() throws Exception {
    try (var producer = environment.producerBuilder().stream(stream).name("app").build()) {
      publish(producer, 0, 100);
      assertEquals(99, producer.getLastPublishingId());
    }
    try (var producer = environment.producerBuilder().stream(stream).name("app").build()) {
      assertEquals(99, producer.getLastPublishingId());
      publish(producer, 50, 150);
    }
    assertEquals(150, read(OffsetSpecification.first(), 150).size());
  }

  @Test
  void aConsumerGoesOnWhereItWas() throws Exception {
    try (var producer = environment.producerBuilder().stream(stream).build()) {
      publish(producer, 0, 100);
    }
    var first = new AtomicInteger();
    var builder = environment.consumerBuilder().stream(stream).name("app").offset(OffsetSpecification.first());
    try (var consumer =
        builder
            .manualTrackingStrategy()
            .builder()
            .messageHandler(
                (context, message) -> {
                  if (first.incrementAndGet() == 50) {
                    context.storeOffset();
                  }
                })
            .build()) {
      await("all messages", () -> first.get() == 100);
      await("an offset", () -> storedOffset(consumer) == 49);
    }
    List<String> rest = Collections.synchronizedList(new ArrayList<>());
    try (var consumer =
        environment
            .consumerBuilder()
            .stream(stream)
            .name("app")
            .manualTrackingStrategy()
            .builder()
            .messageHandler((context, message) -> rest.add(text(message)))
            .build()) {
      await("the rest", () -> rest.size() == 50);
    }
    assertEquals("50", rest.get(0));
  }

  private static long storedOffset(Consumer consumer) {
    try {
      return consumer.storedOffset();
    } catch (NoOffsetException none) {
      return -1;
    }
  }

  @Test
  void valuesFilterMessages() throws Exception {
    try (var producer =
        environment
            .producerBuilder()
            .stream(stream)
            .filterValue(message -> message.getApplicationProperties().get("region").toString())
            .build()) {
      // One after the other, so that no batch has two regions.
      for (String region : List.of("eu", "us", "asia")) {
        var done = new CountDownLatch(100);
        for (int number = 0; number < 100; number++) {
          var message =
              producer
                  .messageBuilder()
                  .applicationProperties()
                  .entry("region", region)
                  .messageBuilder()
                  .addData(region.getBytes(StandardCharsets.UTF_8))
                  .build();
          producer.send(message, status -> done.countDown());
        }
        assertTrue(done.await(10, TimeUnit.SECONDS));
      }
    }
    var all = new AtomicInteger();
    var wanted = new AtomicInteger();
    try (var consumer =
        environment
            .consumerBuilder()
            .stream(stream)
            .offset(OffsetSpecification.first())
            .filter()
            .values("us")
            .postFilter(
                message -> {
                  all.incrementAndGet();
                  return "us".equals(message.getApplicationProperties().get("region"));
                })
            .builder()
            .messageHandler((context, message) -> wanted.incrementAndGet())
            .build()) {
      await("the wanted ones", () -> wanted.get() == 100);
    }
    assertTrue(all.get() < 300, "others were passed over: " + all.get());
  }

  @Test
  void batchesAreCompressed() throws Exception {
    for (Compression compression : Compression.values()) {
      try (var producer =
          environment.producerBuilder().stream(stream).subEntrySize(20).compression(compression).build()) {
        publish(producer, 0, 100);
      }
    }
    int count = 100 * Compression.values().length;
    var all = read(OffsetSpecification.first(), count);
    assertEquals(count, all.size());
    assertEquals("0", all.get(0));
    assertEquals("99", all.get(count - 1));
  }

  @Test
  void partitionsAreSharedByConsumers() throws Exception {
    String name = stream + "-super";
    environment.streamCreator().name(name).superStream().partitions(3).creator().create();
    Set<String> read = ConcurrentHashMap.newKeySet();
    Set<String> readers = ConcurrentHashMap.newKeySet();
    var active = new ConcurrentHashMap<String, String>();
    List<Consumer> consumers = new ArrayList<>();
    for (int number = 0; number < 3; number++) {
      String reader = "reader " + number;
      consumers.add(
          environment
              .consumerBuilder()
              .superStream(name)
              .name("app")
              .singleActiveConsumer()
              .consumerUpdateListener(
                  update -> {
                    if (update.isActive()) {
                      active.put(update.stream(), reader);
                    }
                    return OffsetSpecification.first();
                  })
              .messageHandler(
                  (context, message) -> {
                    read.add(text(message));
                    readers.add(reader);
                  })
              .build());
    }
    await("a partition for each", () -> new HashSet<>(active.values()).size() == 3);
    var done = new CountDownLatch(300);
    try (var producer =
        environment
            .producerBuilder()
            .superStream(name)
            .routing(message -> message.getProperties().getMessageIdAsString())
            .producerBuilder()
            .build()) {
      for (int number = 0; number < 300; number++) {
        var text = Integer.toString(number);
        var message =
            producer
                .messageBuilder()
                .properties()
                .messageId(text)
                .messageBuilder()
                .addData(text.getBytes(StandardCharsets.UTF_8))
                .build();
        producer.send(message, status -> done.countDown());
      }
      assertTrue(done.await(10, TimeUnit.SECONDS), "confirms");
    }
    await("all messages", () -> read.size() == 300);
    assertEquals(3, new HashSet<>(readers).size(), "each has a partition");
    consumers.forEach(Consumer::close);
    environment.deleteSuperStream(name);
    assertThrows(StreamDoesNotExistException.class, () -> environment.queryStreamStats(name + "-0"));
  }

  @Test
  void oneConsumerOfAGroupIsActive() throws Exception {
    List<Consumer> consumers = new ArrayList<>();
    List<List<String>> reads = List.of(new CopyOnWriteArrayList<>(), new CopyOnWriteArrayList<>());
    for (List<String> read : reads) {
      consumers.add(
          environment
              .consumerBuilder()
              .stream(stream)
              .name("app")
              .singleActiveConsumer()
              // Not from the end, where it would miss what is published before it has become active.
              .offset(OffsetSpecification.first())
              .messageHandler((context, message) -> read.add(text(message)))
              .build());
    }
    try (var producer = environment.producerBuilder().stream(stream).build()) {
      publish(producer, 0, 10);
      await("the first", () -> reads.get(0).size() == 10);
      assertEquals(List.of(), reads.get(1));
      consumers.get(0).close();
      publish(producer, 10, 20);
      await("the second", () -> reads.get(1).size() == 10);
      assertEquals("10", reads.get(1).get(0), "it goes on behind the offset that the first has stored");
    }
    consumers.get(1).close();
  }

  @Test
  void aConnectionHasTls() throws Exception {
    var trusted = SslContextBuilder.forClient().trustManager(new File(System.getenv("TEST_CA_FILE"))).build();
    var address = "rabbitmq-stream+tls://guest:guest@localhost:" + System.getenv("TEST_STREAM_TLS_PORT") + "/%2f";
    try (var secure = Environment.builder().uri(address).tls().sslContext(trusted).environmentBuilder().build();
        var producer = secure.producerBuilder().stream(stream).build()) {
      publish(producer, 0, 100);
      List<String> read = Collections.synchronizedList(new ArrayList<>());
      try (var consumer =
          secure
              .consumerBuilder()
              .stream(stream)
              .offset(OffsetSpecification.first())
              .messageHandler((context, message) -> read.add(text(message)))
              .build()) {
        await("100 messages", () -> read.size() == 100);
      }
    }
  }

  /** The broker is killed while both are at work; whoever started it starts it again. */
  @Test
  void bothSidesGoOnAfterAKill() throws Exception {
    Set<String> confirmed = ConcurrentHashMap.newKeySet();
    Set<String> followed = ConcurrentHashMap.newKeySet();
    var writing = new AtomicBoolean(true);
    var sent = new AtomicInteger();
    var newest = new AtomicInteger();
    try (var consumer =
            environment
                .consumerBuilder()
                .stream(stream)
                .offset(OffsetSpecification.first())
                .messageHandler((context, message) -> followed.add(text(message)))
                .build();
        var producer = environment.producerBuilder().stream(stream).name("app").build()) {
      var writer =
          new Thread(
              () -> {
                for (int number = 0; writing.get(); number = sent.incrementAndGet()) {
                  var text = Integer.toString(number);
                  var body = text.getBytes(StandardCharsets.UTF_8);
                  producer.send(
                      producer.messageBuilder().publishingId(number).addData(body).build(),
                      status -> {
                        if (status.isConfirmed()) {
                          confirmed.add(text);
                          newest.accumulateAndGet(Integer.parseInt(text), Math::max);
                        }
                      });
                  LockSupport.parkNanos(100_000);
                }
              });
      writer.start();
      try {
        // Confirms of a killed broker may still be on their way: only a later message shows that the next one is there.
        for (int kill = 0; kill < 2; kill++) {
          int before = confirmed.size(), last = sent.get();
          await("confirms", () -> confirmed.size() > before + 1000 && newest.get() > last + 1000);
          var broker = Long.parseLong(Files.readString(Path.of(System.getenv("TEST_PID_FILE"))).strip());
          assertTrue(ProcessHandle.of(broker).orElseThrow().destroyForcibly());
        }
        int before = confirmed.size(), last = sent.get();
        await("confirms", () -> confirmed.size() > before + 1000 && newest.get() > last + 1000);
      } finally {
        writing.set(false);
        writer.join();
      }
      await("all that is confirmed", () -> followed.containsAll(confirmed));
    }
    var kept = read(OffsetSpecification.first(), (int) environment.queryStreamStats(stream).committedOffset() + 1);
    assertTrue(new HashSet<>(kept).containsAll(confirmed), "something confirmed is missing");
    assertEquals(kept.size(), new HashSet<>(kept).size(), "something is there twice");
  }

  @Test
  void refusalsAreTold() {
    assertThrows(StreamDoesNotExistException.class, () -> environment.queryStreamStats("nothing"));
    assertThrows(
        StreamException.class,
        () -> environment.streamCreator().stream(stream).maxLengthBytes(ByteCapacity.MB(7)).create());
    assertThrows(StreamException.class, () -> environment.producerBuilder().stream("nothing").build());
  }
}
