// One connection of amqp091-go that does what its input says and prints what it hears: `link URL`. The lines are
// described in tests/cluster/links.py, which starts it. It decides nothing, and ends with its input or its connection.
package main

import (
	"bufio"
	"fmt"
	"os"
	"strconv"
	"strings"

	amqp "github.com/rabbitmq/amqp091-go"
)

func main() {
	connection, err := amqp.Dial(os.Args[1])
	if err != nil {
		return
	}
	channel, err := connection.Channel()
	if err != nil {
		return
	}
	closed := channel.NotifyClose(make(chan *amqp.Error, 1))
	fmt.Println("opened")
	go func() {
		defer connection.Close()
		for lines := bufio.NewScanner(os.Stdin); lines.Scan(); {
			if obey(channel, strings.SplitN(lines.Text(), " ", 4)) != nil {
				return
			}
		}
	}()
	// A connection that is lost is to be expected; a channel that the broker closes is not.
	if reason := <-closed; reason != nil && reason.Server && reason.Recover {
		fmt.Println("failed", reason)
	}
}

func obey(channel *amqp.Channel, words []string) error {
	switch words[0] {
	case "confirm":
		go tellConfirms(channel.NotifyPublish(make(chan amqp.Confirmation, 100)))
		return channel.Confirm(false)
	case "publish":
		message := amqp.Publishing{DeliveryMode: amqp.Persistent, Body: []byte(words[3])}
		return channel.Publish("", words[2], false, false, message)
	case "consume":
		if err := channel.Qos(int(number(words[2])), 0, false); err != nil {
			return err
		}
		deliveries, err := channel.Consume(words[1], "", false, false, false, false, nil)
		if err == nil {
			go tellDeliveries(deliveries)
		}
		return err
	case "ack", "ack-up-to":
		return channel.Ack(number(words[1]), words[0] == "ack-up-to")
	case "requeue":
		return channel.Nack(number(words[1]), false, true)
	case "ask":
		_, err := channel.QueueDeclarePassive(words[1], true, false, false, false, nil)
		if err == nil {
			fmt.Println("answered")
		}
		return err
	}
	panic("not a command: " + words[0])
}

func tellConfirms(confirms <-chan amqp.Confirmation) {
	for confirm := range confirms {
		word := "refused"
		if confirm.Ack {
			word = "confirmed"
		}
		fmt.Println(word, confirm.DeliveryTag)
	}
}

func tellDeliveries(deliveries <-chan amqp.Delivery) {
	for delivery := range deliveries {
		word := "delivered"
		if delivery.Redelivered {
			word = "redelivered"
		}
		fmt.Println(word, delivery.DeliveryTag, string(delivery.Body))
	}
}

func number(text string) uint64 {
	parsed, err := strconv.ParseUint(text, 10, 64)
	if err != nil {
		panic(err)
	}
	return parsed
}
