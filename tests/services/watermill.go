// An application that uses Watermill's Postgres queue schema as its outbox.
//
//	watermill write   TOPIC DATABASE_URL           inserts messages, and prints each after its commit
//	watermill relay   TOPIC DATABASE_URL BROKER    sends the unsent rows to Kafka, and marks them
//	watermill consume TOPIC BROKER                 prints each message that it receives
//
// A message is printed as one line of JSON. The writer and the relay stop cleanly on SIGTERM.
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
	"github.com/ThreeDotsLabs/watermill/message"
	_ "github.com/lib/pq"
)

var logger = watermill.NewStdLogger(false, false)

func main() {
	switch topic := os.Args[2]; os.Args[1] {
	case "write":
		write(topic, connect(os.Args[3]))
	case "relay":
		relay(topic, connect(os.Args[3]), os.Args[4:])
	case "consume":
		consume(topic, os.Args[3:])
	default:
		log.Fatalf("unknown command %s", os.Args[1])
	}
}

func write(topic string, database sql.Beginner) {
	stop := terminated()
	config := sql.PublisherConfig{SchemaAdapter: sql.PostgreSQLQueueSchema{}, AutoInitializeSchema: true}
	publisher := must(sql.NewPublisher(database, config, logger))
	for n := 0; stop.Err() == nil; n++ {
		// Parsing and printing this JSON again would change its spacing, order, escapes and number.
		payload := fmt.Appendf(nil, `{"n":%d,  "city": "Köln \u0026 Bonn", "amount": 1.10}`, n)
		event := message.NewMessage(watermill.NewUUID(), payload)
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
	publisher := must(kafka.NewPublisher(kafka.PublisherConfig{
		Brokers:   brokers,
		Marshaler: kafka.DefaultMarshaler{},
	}, logger))
	for event := range must(subscriber.Subscribe(context.Background(), topic)) {
		check(publisher.Publish(topic, event))
		event.Ack()
	}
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
	line := map[string]any{"uuid": event.UUID, "payload": string(event.Payload), "metadata": event.Metadata}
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
