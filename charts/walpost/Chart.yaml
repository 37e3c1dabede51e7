apiVersion: v2
name: walpost
description: Outbox rows and change events from Postgres to Kafka, and on to read models
type: application
version: 0.11.0
appVersion: "0.11.0" # the image's tag; the same as in Cargo.toml
kubeVersion: ">=1.27.0-0"
keywords: [outbox, postgres, kafka, debezium, cdc]
