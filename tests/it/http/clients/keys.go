// keys CLIENT BOOTSTRAP TOPIC HEX_KEY... writes one record per key.
package main

import (
	"context"
	"encoding/hex"
	"os"
	"time"

	"github.com/IBM/sarama"
	"github.com/segmentio/kafka-go"
)

func must(err error) {
	if err != nil {
		panic(err)
	}
}

func main() {
	client, broker, topic := os.Args[1], os.Args[2], os.Args[3]
	var messages []kafka.Message
	for _, text := range os.Args[4:] {
		key, err := hex.DecodeString(text)
		must(err)
		messages = append(messages, kafka.Message{Key: append([]byte{}, key...)})
	}
	if client == "sarama" {
		config := sarama.NewConfig()
		config.Producer.Return.Successes = true
		producer, err := sarama.NewSyncProducer([]string{broker}, config)
		must(err)
		for _, message := range messages {
			_, _, err := producer.SendMessage(&sarama.ProducerMessage{Topic: topic, Key: sarama.ByteEncoder(message.Key)})
			must(err)
		}
		must(producer.Close())
		return
	}
	balancers := map[string]kafka.Balancer{
		"Hash":            &kafka.Hash{},
		"ReferenceHash":   &kafka.ReferenceHash{},
		"CRC32Balancer":   kafka.CRC32Balancer{},
		"Murmur2Balancer": kafka.Murmur2Balancer{},
	}
	writer := kafka.Writer{
		Addr:         kafka.TCP(broker),
		Topic:        topic,
		Balancer:     balancers[client],
		RequiredAcks: kafka.RequireAll,
		BatchTimeout: 10 * time.Millisecond,
	}
	must(writer.WriteMessages(context.Background(), messages...))
	must(writer.Close())
}
