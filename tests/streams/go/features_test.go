package streams

import (
	"fmt"
	"os"
	"slices"
	"strconv"
	"testing"
	"time"

	"github.com/rabbitmq/rabbitmq-stream-go-client/pkg/amqp"
	"github.com/rabbitmq/rabbitmq-stream-go-client/pkg/message"
	"github.com/rabbitmq/rabbitmq-stream-go-client/pkg/stream"
)

func TestAProducerThatRepeatsItselfIsHeardOnce(t *testing.T) {
	const name = "go-repeated"
	environment := connect(t, name)
	publish(t, environment, name, stream.NewProducerOptions().SetProducerName("app"), 0, 100)
	if last, err := environment.QuerySequence("app", name); err != nil || last != 99 {
		t.Fatalf("the last number is %d: %v", last, err)
	}
	publish(t, environment, name, stream.NewProducerOptions().SetProducerName("app"), 50, 150)
	consumer, read := subscribe(t, environment, name, fromFirst())
	expect(t, read, 0, 150)
	check(t, consumer.Close())
}

func TestValuesFilterMessages(t *testing.T) {
	const name = "go-filtered"
	environment := connect(t, name)
	// One after the other, so that no batch has two regions: the client is to drop nothing itself.
	for at, region := range []string{"eu", "us", "asia", "us"} {
		value := stream.NewProducerFilter(func(message.StreamMessage) string { return region })
		publish(t, environment, name, stream.NewProducerOptions().SetFilter(value), at*100, at*100+100)
	}
	filter := stream.NewConsumerFilter([]string{"us"}, false, func(*amqp.Message) bool { return true })
	consumer, read := subscribe(t, environment, name, fromFirst().SetFilter(filter))
	expect(t, read, 100, 200)
	expect(t, read, 300, 400)
	check(t, consumer.Close())
}

func TestTheNextConsumerOfAGroupGoesOnBehindTheStoredOffset(t *testing.T) {
	const name = "go-group"
	environment := connect(t, name)
	behind := func(string, bool) stream.OffsetSpecification {
		if stored, err := environment.QueryOffset("app", name); err == nil {
			return stream.OffsetSpecification{}.Offset(stored + 1)
		}
		return stream.OffsetSpecification{}.First()
	}
	member := func() *stream.ConsumerOptions {
		return fromFirst().SetConsumerName("app").SetSingleActiveConsumer(stream.NewSingleActiveConsumer(behind))
	}
	first, readByFirst := subscribe(t, environment, name, member())
	publish(t, environment, name, stream.NewProducerOptions(), 0, 10)
	expect(t, readByFirst, 0, 10)
	second, readBySecond := subscribe(t, environment, name, member())
	publish(t, environment, name, stream.NewProducerOptions(), 10, 20)
	expect(t, readByFirst, 10, 20)
	check(t, first.StoreCustomOffset(9))
	until(t, "the offset", func() bool {
		stored, err := first.QueryOffset()
		return err == nil && stored == 9
	})
	if len(readBySecond) > 0 {
		t.Fatal("both are active")
	}
	check(t, first.Close())
	expect(t, readBySecond, 10, 20)
	check(t, second.Close())
}

func TestPartitionsAreReadTogether(t *testing.T) {
	const name = "go-super"
	environment, err := stream.NewEnvironment(stream.NewEnvironmentOptions().SetUri(os.Getenv("TEST_STREAM_URL")))
	check(t, err)
	check(t, environment.DeclareSuperStream(name, stream.NewPartitionsOptions(3)))
	byBody := stream.NewHashRoutingStrategy(func(sent message.StreamMessage) string { return string(sent.GetData()[0]) })
	producer, err := environment.NewSuperStreamProducer(name, stream.NewSuperStreamProducerOptions(byBody))
	check(t, err)
	confirms := producer.NotifyPublishConfirmation(300)
	for number := range 300 {
		check(t, producer.Send(amqp.NewMessage([]byte(strconv.Itoa(number)))))
	}
	var confirmed []string
	partitions := newTexts()
	for len(confirmed) < 300 {
		some := next(t, confirms)
		partitions.add(some.Partition)
		for _, status := range some.ConfirmationStatus {
			check(t, status.GetError())
			confirmed = append(confirmed, fmt.Sprintf("%s %s", some.Partition, status.GetMessage().GetData()[0]))
		}
	}

	read := make(chan string, 1000)
	receive := func(context stream.ConsumerContext, got *amqp.Message) {
		read <- fmt.Sprintf("%s %s", context.Consumer.GetStreamName(), got.GetData())
	}
	options := stream.NewSuperStreamConsumerOptions().SetOffset(stream.OffsetSpecification{}.First())
	consumer, err := environment.NewSuperStreamConsumer(name, receive, options)
	check(t, err)
	var found []string
	for range confirmed {
		found = append(found, next(t, read))
	}
	slices.Sort(confirmed)
	slices.Sort(found)
	if partitions.count() != 3 || !slices.Equal(found, confirmed) {
		t.Fatalf("confirmed: %v\nread: %v", confirmed, found)
	}
	check(t, producer.Close())
	check(t, consumer.Close())
	check(t, environment.DeleteSuperStream(name))
	check(t, environment.Close())
}

// publish sends numbers that are their own ids through a new producer, and waits until all are confirmed.
func publish(t *testing.T, environment *stream.Environment, name string, options *stream.ProducerOptions, from, to int) {
	t.Helper()
	producer, err := environment.NewProducer(name, options)
	check(t, err)
	confirms := producer.NotifyPublishConfirmation()
	var batch []message.StreamMessage
	for number := from; number < to; number++ {
		numbered := amqp.NewMessage([]byte(strconv.Itoa(number)))
		numbered.SetPublishingId(int64(number))
		batch = append(batch, numbered)
	}
	check(t, producer.BatchSend(batch))
	for waiting := len(batch); waiting > 0; {
		for _, status := range next(t, confirms) {
			check(t, status.GetError())
			waiting--
		}
	}
	check(t, producer.Close())
}

func fromFirst() *stream.ConsumerOptions {
	return stream.NewConsumerOptions().SetOffset(stream.OffsetSpecification{}.First())
}

func subscribe(t *testing.T, environment *stream.Environment, name string, options *stream.ConsumerOptions) (*stream.Consumer, <-chan string) {
	t.Helper()
	read := make(chan string, 1000)
	receive := func(_ stream.ConsumerContext, got *amqp.Message) { read <- string(got.GetData()) }
	consumer, err := environment.NewConsumer(name, receive, options)
	check(t, err)
	return consumer, read
}

func expect(t *testing.T, read <-chan string, from, to int) {
	t.Helper()
	for number := from; number < to; number++ {
		if body := next(t, read); body != strconv.Itoa(number) {
			t.Fatalf("%s instead of %d", body, number)
		}
	}
}

func next[T any](t *testing.T, values <-chan T) (value T) {
	t.Helper()
	select {
	case value = <-values:
	case <-time.After(20 * time.Second):
		t.Fatal("nothing comes")
	}
	return value
}

func check(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}
