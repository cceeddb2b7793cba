// Package streams runs RabbitMQ's stream client for Go against Warren.
package streams

import (
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"os"
	"testing"
	"time"

	"github.com/rabbitmq/rabbitmq-stream-go-client/pkg/amqp"
	"github.com/rabbitmq/rabbitmq-stream-go-client/pkg/stream"
)

func connect(t *testing.T, name string) *stream.Environment {
	t.Helper()
	return connectWith(t, name, stream.NewEnvironmentOptions().SetUri(os.Getenv("TEST_STREAM_URL")))
}

func connectWith(t *testing.T, name string, options *stream.EnvironmentOptions) *stream.Environment {
	t.Helper()
	environment, err := stream.NewEnvironment(options)
	if err != nil {
		t.Fatal(err)
	}
	if err := environment.DeclareStream(name, stream.NewStreamOptions().SetMaxLengthBytes(stream.ByteCapacity{}.GB(1))); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		if err := environment.DeleteStream(name); err != nil {
			t.Error(err)
		}
		if err := environment.Close(); err != nil {
			t.Error(err)
		}
	})
	return environment
}

func TestMessagesAreReadFromAnOffset(t *testing.T) {
	writeAndRead(t, connect(t, "go"), "go")
}

func TestAConnectionHasTLS(t *testing.T) {
	authority, err := os.ReadFile(os.Getenv("TEST_CA_FILE"))
	if err != nil {
		t.Fatal(err)
	}
	trusted := x509.NewCertPool()
	if !trusted.AppendCertsFromPEM(authority) {
		t.Fatal("no certificate")
	}
	url := fmt.Sprintf("rabbitmq-stream+tls://guest:guest@localhost:%s/%%2f", os.Getenv("TEST_STREAM_TLS_PORT"))
	config := &tls.Config{RootCAs: trusted, ServerName: "localhost"}
	options := stream.NewEnvironmentOptions().SetUri(url).SetTLSConfig(config)
	writeAndRead(t, connectWith(t, "go-tls", options), "go-tls")
}

// writeAndRead publishes 1,000 numbers and reads the second half of them.
func writeAndRead(t *testing.T, environment *stream.Environment, name string) {
	t.Helper()
	producer, err := environment.NewProducer(name, stream.NewProducerOptions())
	if err != nil {
		t.Fatal(err)
	}
	confirmed := make(chan bool, 1000)
	confirms := producer.NotifyPublishConfirmation()
	go func() {
		for messages := range confirms {
			for _, message := range messages {
				confirmed <- message.IsConfirmed()
			}
		}
	}()
	for number := range 1000 {
		if err := producer.Send(amqp.NewMessage(fmt.Appendf(nil, "%d", number))); err != nil {
			t.Fatal(err)
		}
	}
	for range 1000 {
		select {
		case ok := <-confirmed:
			if !ok {
				t.Fatal("a message was refused")
			}
		case <-time.After(10 * time.Second):
			t.Fatal("no confirm")
		}
	}
	if err := producer.Close(); err != nil {
		t.Fatal(err)
	}

	read := make(chan string, 1000)
	receive := func(_ stream.ConsumerContext, message *amqp.Message) { read <- string(message.GetData()) }
	options := stream.NewConsumerOptions().SetOffset(stream.OffsetSpecification{}.Offset(500))
	consumer, err := environment.NewConsumer(name, receive, options)
	if err != nil {
		t.Fatal(err)
	}
	for number := 500; number < 1000; number++ {
		select {
		case body := <-read:
			if body != fmt.Sprint(number) {
				t.Fatalf("%s instead of %d", body, number)
			}
		case <-time.After(10 * time.Second):
			t.Fatalf("message %d does not come", number)
		}
	}
	if err := consumer.Close(); err != nil {
		t.Fatal(err)
	}
}

func TestAStreamIsDeclaredAgainAsItIs(t *testing.T) {
	environment := connect(t, "go-again")
	err := environment.DeclareStream("go-again", stream.NewStreamOptions().SetMaxLengthBytes(stream.ByteCapacity{}.GB(2)))
	if !errors.Is(err, stream.PreconditionFailed) {
		t.Fatalf("%v", err)
	}
	exists, err := environment.StreamExists("go-again")
	if err != nil || !exists {
		t.Fatalf("%v %v", exists, err)
	}
}
