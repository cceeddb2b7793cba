package warren;

import com.rabbitmq.stream.Address;
import com.rabbitmq.stream.Environment;
import com.rabbitmq.stream.OffsetSpecification;
import java.util.Locale;
import java.util.concurrent.CountDownLatch;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.atomic.AtomicLong;

/**
 * Writes a stream and reads it, with the client's defaults, and prints how many messages per second that were, and who was busy
 * while it read: <code>Load HOST PORT SIZE MESSAGES BROKER_PID</code>.
 */
public final class Load {
  private static final String STREAM = "compare";
  private static final int WARM_UP_SECONDS = 12;
  private static final int LONGEST_MINUTES = 10;

  private final Environment environment;
  private final byte[] body;
  private final long messages;
  private final ProcessHandle broker;

  private Load(Environment environment, int size, long messages, ProcessHandle broker) {
    this.broker = broker;
    this.environment = environment;
    this.body = new byte[size];
    this.messages = messages;
  }

  public static void main(String[] arguments) throws InterruptedException {
    // Not the name that the broker gives itself, which others may not know.
    var broker = new Address(arguments[0], Integer.parseInt(arguments[1]));
    try (var environment =
        Environment.builder()
            .host(broker.host())
            .port(broker.port())
            .addressResolver(address -> broker)
            .build()) {
      var process = ProcessHandle.of(Long.parseLong(arguments[4])).orElseThrow();
      var load = new Load(environment, Integer.parseInt(arguments[2]), Long.parseLong(arguments[3]), process);
      // Code that the virtual machine has not seen much of is slow, and compiling it takes a processor
      // for seconds. So by time: once is too short where the broker is fast.
      long warm = System.nanoTime() + TimeUnit.SECONDS.toNanos(WARM_UP_SECONDS);
      do {
        load.run();
      } while (System.nanoTime() < warm);
      System.out.println(load.run());
    }
  }

  /** Returns the rates as JSON. */
  private String run() throws InterruptedException {
    environment.streamCreator().stream(STREAM).create();
    try {
      return String.format(Locale.ROOT, "{\"write\": %.0f, %s}", write(), read());
    } finally {
      environment.deleteStream(STREAM);
    }
  }

  /** Until all are confirmed. */
  private double write() throws InterruptedException {
    var meter = new Meter();
    try (var producer = environment.producerBuilder().stream(STREAM).build()) {
      for (long number = 0; number < messages; number++) {
        producer.send(
            producer.messageBuilder().addData(body).build(),
            status -> {
              if (status.isConfirmed()) {
                meter.count();
              }
            });
      }
      return meter.rate();
    }
  }

  /** Fields of the result: the rate, and the percent of a processor that the broker and this program have taken. */
  private String read() throws InterruptedException {
    long brokerBefore = nanosOf(broker);
    long ownBefore = nanosOf(ProcessHandle.current());
    var meter = new Meter();
    try (var consumer =
        environment
            .consumerBuilder()
            .stream(STREAM)
            .offset(OffsetSpecification.first())
            .messageHandler((context, message) -> meter.count())
            .build()) {
      double rate = meter.rate();
      double percent = rate / messages / 1e7;
      return String.format(
          Locale.ROOT,
          "\"read\": %.0f, \"broker\": %.0f, \"client\": %.0f",
          rate,
          (nanosOf(broker) - brokerBefore) * percent,
          (nanosOf(ProcessHandle.current()) - ownBefore) * percent);
    }
  }

  private static long nanosOf(ProcessHandle process) {
    return process.info().totalCpuDuration().orElseThrow().toNanos();
  }

  /** Counts up to the number of messages. */
  private final class Meter {
    private final long begun = System.nanoTime();
    private final AtomicLong count = new AtomicLong();
    private final CountDownLatch done = new CountDownLatch(1);

    void count() {
      if (count.incrementAndGet() == messages) {
        done.countDown();
      }
    }

    double rate() throws InterruptedException {
      if (!done.await(LONGEST_MINUTES, TimeUnit.MINUTES)) {
        throw new IllegalStateException(count + " of " + messages + " messages in " + LONGEST_MINUTES + " minutes");
      }
      return messages * 1e9 / (System.nanoTime() - begun);
    }
  }
}
