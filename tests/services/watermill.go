// An application that has its outbox in Watermill's Postgres tables. With the queue schema:
//
//	watermill write   TOPIC DATABASE_URL           inserts messages, and prints each after its commit
//	watermill relay   TOPIC DATABASE_URL BROKER    sends the unsent rows to Kafka, and marks them
//	watermill consume TOPIC BROKER                 prints each message that it receives
//
// With the forwarder and the default schema, which has no sent marker:
//
//	watermill wrap    TOPIC DATABASE_URL           as write, with each message in the forwarder's envelope
//	watermill forward TOPIC DATABASE_URL BROKER    runs the forwarder, which takes the topic from the envelope
//
// A message is printed as one line of JSON. All but the consumer stop cleanly on SIGTERM.
package main

import (
	"context"
	stdsql "database/sql"
	"encoding/json"
	"fmt"
	"log"
	"os"
	"os/signal"
	"syscall"
	"time"

	"github.com/IBM/sarama"
	"github.com/ThreeDotsLabs/watermill"
	"github.com/ThreeDotsLabs/watermill-kafka/v3/pkg/kafka"
	"github.com/ThreeDotsLabs/watermill-sql/v4/pkg/sql"
	"github.com/ThreeDotsLabs/watermill/components/forwarder"
	"github.com/ThreeDotsLabs/watermill/message"
	_ "github.com/lib/pq"
)

var logger = watermill.NewStdLogger(false, false)

func main() {
	switch topic := os.Args[2]; os.Args[1] {
	case "write":
		write(topic, outbox(os.Args[3], sql.PostgreSQLQueueSchema{}), jsonPayload)
	case "wrap":
		table := outbox(os.Args[3], sql.DefaultPostgreSQLSchema{})
		write(topic, forwarder.NewPublisher(table, forwarder.PublisherConfig{}), anyPayload)
	case "forward":
		forward(connect(os.Args[3]), os.Args[4:])
	case "relay":
		relay(topic, connect(os.Args[3]), os.Args[4:])
	case "consume":
		consume(topic, os.Args[3:])
	default:
		log.Fatalf("unknown command %s", os.Args[1])
	}
}

func outbox(url string, schema sql.SchemaAdapter) message.Publisher {
	config := sql.PublisherConfig{SchemaAdapter: schema, AutoInitializeSchema: true}
	return must(sql.NewPublisher(connect(url), config, logger))
}

// Parsing and printing this JSON again would change its spacing, order, escapes and number.
func jsonPayload(n int) []byte {
	return fmt.Appendf(nil, `{"n":%d,  "city": "Köln \u0026 Bonn", "amount": 1.10}`, n)
}

// An envelope can also hold binary, empty and null payloads.
func anyPayload(n int) []byte {
	switch n % 10 {
	case 1:
		return fmt.Appendf(nil, "\x00\xff\xfe\xfb ${uuid} %d", n)
	case 2:
		return []byte{}
	case 3:
		return nil
	default:
		return jsonPayload(n)
	}
}

func write(topic string, publisher message.Publisher, payload func(int) []byte) {
	stop := terminated()
	for n := 0; stop.Err() == nil; n++ {
		event := message.NewMessage(watermill.NewUUID(), payload(n))
		// Every third message has no metadata.
		if n%3 != 0 {
			event.Metadata.Set("correlation_id", watermill.NewUUID())
			event.Metadata.Set("note", `<"größe"\>`)
			event.Metadata.Set("empty", "")
		}
		check(publisher.Publish(topic, event))
		show(event)
		time.Sleep(5 * time.Millisecond)
	}
}

func relay(topic string, database sql.Beginner, brokers []string) {
	stop := terminated()
	// Closing the subscriber in the middle of a batch marks the batch's unsent rows too. This hook runs
	// after one batch is committed and before the next is selected, so the relay exits here instead.
	betweenBatches := func(sql.GenerateWhereClauseParams) (string, []any) {
		if stop.Err() != nil {
			os.Exit(0)
		}
		return "", nil
	}
	subscriber := must(sql.NewSubscriber(database, sql.SubscriberConfig{
		SchemaAdapter:  sql.PostgreSQLQueueSchema{GenerateWhereClause: betweenBatches},
		OffsetsAdapter: sql.PostgreSQLQueueOffsetsAdapter{},
		PollInterval:   50 * time.Millisecond,
	}, logger))
	publisher := producer(brokers)
	for event := range must(subscriber.Subscribe(context.Background(), topic)) {
		check(publisher.Publish(topic, event))
		event.Ack()
	}
}

func forward(database sql.Beginner, brokers []string) {
	stop := terminated()
	subscriber := must(sql.NewSubscriber(database, sql.SubscriberConfig{
		SchemaAdapter:    sql.DefaultPostgreSQLSchema{},
		OffsetsAdapter:   sql.DefaultPostgreSQLOffsetsAdapter{},
		InitializeSchema: true,
		PollInterval:     50 * time.Millisecond,
	}, logger))
	check(must(forwarder.NewForwarder(subscriber, producer(brokers), logger, forwarder.Config{})).Run(stop))
}

func producer(brokers []string) message.Publisher {
	config := kafka.PublisherConfig{Brokers: brokers, Marshaler: kafka.DefaultMarshaler{}}
	return must(kafka.NewPublisher(config, logger))
}

func consume(topic string, brokers []string) {
	config := kafka.DefaultSaramaSubscriberConfig()
	config.Consumer.Offsets.Initial = sarama.OffsetOldest
	subscriber := must(kafka.NewSubscriber(kafka.SubscriberConfig{
		Brokers:               brokers,
		ConsumerGroup:         topic,
		Unmarshaler:           kafka.DefaultMarshaler{},
		OverwriteSaramaConfig: config,
	}, logger))
	for event := range must(subscriber.Subscribe(context.Background(), topic)) {
		show(event)
		event.Ack()
	}
}

func show(event *message.Message) {
	// The payload is printed in base64, which keeps bytes that are not UTF-8.
	line := map[string]any{"uuid": event.UUID, "payload": event.Payload, "metadata": event.Metadata}
	check(json.NewEncoder(os.Stdout).Encode(line))
}

func connect(url string) sql.Beginner {
	return sql.BeginnerFromStdSQL(must(stdsql.Open("postgres", url)))
}

func terminated() context.Context {
	stop, _ := signal.NotifyContext(context.Background(), syscall.SIGTERM)
	return stop
}

func must[T any](value T, err error) T {
	check(err)
	return value
}

func check(err error) {
	if err != nil {
		log.Fatal(err)
	}
}
