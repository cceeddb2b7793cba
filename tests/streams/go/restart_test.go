package streams

import (
	"fmt"
	"os"
	"strconv"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/rabbitmq/rabbitmq-stream-go-client/pkg/amqp"
	"github.com/rabbitmq/rabbitmq-stream-go-client/pkg/ha"
	"github.com/rabbitmq/rabbitmq-stream-go-client/pkg/stream"
)

// texts is a set that several goroutines use.
type texts struct {
	sync.Mutex
	seen map[string]bool
}

func newTexts() *texts { return &texts{seen: map[string]bool{}} }

func (s *texts) add(text string) {
	s.Lock()
	defer s.Unlock()
	s.seen[text] = true
}

func (s *texts) count() int {
	s.Lock()
	defer s.Unlock()
	return len(s.seen)
}

// lacks says how many of the others are not here.
func (s *texts) lacks(others *texts) int {
	s.Lock()
	defer s.Unlock()
	others.Lock()
	defer others.Unlock()
	missing := 0
	for text := range others.seen {
		if !s.seen[text] {
			missing++
		}
	}
	return missing
}

// until waits for a minute at most: the client lets up to 20 seconds go by before it connects again.
func until(t *testing.T, what string, condition func() bool) {
	t.Helper()
	for range 6000 {
		if condition() {
			return
		}
		time.Sleep(10 * time.Millisecond)
	}
	t.Fatalf("not in time: %s", what)
}

// The broker is killed while both are at work; whoever started it starts it again.
func TestBothSidesGoOnAfterAKill(t *testing.T) {
	const name = "go-restart"
	environment := connect(t, name)
	confirmed, followed, kept := newTexts(), newTexts(), newTexts()
	first := func() *stream.ConsumerOptions {
		return stream.NewConsumerOptions().SetOffset(stream.OffsetSpecification{}.First())
	}
	follow := func(_ stream.ConsumerContext, message *amqp.Message) { followed.add(string(message.GetData())) }
	consumer, err := ha.NewReliableConsumer(environment, name, first(), follow)
	if err != nil {
		t.Fatal(err)
	}
	confirm := func(statuses []*stream.ConfirmationStatus) {
		for _, status := range statuses {
			if status.IsConfirmed() {
				confirmed.add(string(status.GetMessage().GetData()[0]))
			}
		}
	}
	producer, err := ha.NewReliableProducer(environment, name, stream.NewProducerOptions(), confirm)
	if err != nil {
		t.Fatal(err)
	}
	stop, stopped := make(chan struct{}), make(chan error, 1)
	go func() {
		for number := 0; ; number++ {
			select {
			case <-stop:
				stopped <- nil
				return
			case <-time.After(100 * time.Microsecond):
			}
			if err := producer.Send(amqp.NewMessage(fmt.Appendf(nil, "%d", number))); err != nil {
				stopped <- err
				return
			}
		}
	}()

	until(t, "confirms", func() bool { return confirmed.count() > 1000 })
	file, err := os.ReadFile(os.Getenv("TEST_PID_FILE"))
	if err != nil {
		t.Fatal(err)
	}
	broker, err := strconv.Atoi(strings.TrimSpace(string(file)))
	if err != nil {
		t.Fatal(err)
	}
	if err := syscall.Kill(broker, syscall.SIGKILL); err != nil {
		t.Fatal(err)
	}
	time.Sleep(time.Second) // the last confirms from before
	before := confirmed.count()
	until(t, "confirms after the kill", func() bool { return confirmed.count() > before+1000 })
	close(stop)
	if err := <-stopped; err != nil {
		t.Fatal(err)
	}
	until(t, "all that is confirmed", func() bool { return followed.lacks(confirmed) == 0 })

	keep := func(_ stream.ConsumerContext, message *amqp.Message) { kept.add(string(message.GetData())) }
	again, err := environment.NewConsumer(name, keep, first())
	if err != nil {
		t.Fatal(err)
	}
	until(t, "all that is confirmed, from the first message", func() bool { return kept.lacks(confirmed) == 0 })
	for _, each := range []interface{ Close() error }{producer, consumer, again} {
		if err := each.Close(); err != nil {
			t.Fatal(err)
		}
	}
}
